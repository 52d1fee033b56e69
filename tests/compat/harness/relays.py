"""A proxy for TCP that can delay what it passes on, and that can be stopped. It needs no support from the kernel."""

import asyncio
import contextlib
import threading

from harness import servers

# A relay stops reading while so many pieces of one connection wait for their time.
PIECES_MAX = 64


class Relay:
    """Listens on `host`, and passes each connection on to `target`, which is a host and a port. Everything, the opening
    of a connection included, arrives `delay` seconds later in each direction.
    """

    def __init__(self, host, target, delay=0.0):
        self.address, self.target, self.delay = (host, servers.free_port()), target, delay
        self.loop, self.listener, self.writers = asyncio.new_event_loop(), None, set()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        self._run(self._listen())

    @contextlib.contextmanager
    def stopped(self):
        """Ends all connections, and refuses new ones."""
        self._run(self._stop())
        try:
            yield
        finally:
            self._run(self._listen())

    def _run(self, step):
        asyncio.run_coroutine_threadsafe(step, self.loop).result()

    async def _listen(self):
        self.listener = await asyncio.start_server(self._serve, *self.address)

    async def _stop(self):
        self.listener.close()
        for writer in self.writers:
            writer.transport.abort()

    async def _serve(self, reader, writer):
        writers = [writer]
        self.writers.add(writer)
        with contextlib.suppress(OSError):
            await asyncio.sleep(2 * self.delay)
            far_reader, far_writer = await asyncio.open_connection(*self.target)
            writers.append(far_writer)
            ways = [asyncio.create_task(self._carry(*way)) for way in ((reader, far_writer), (far_reader, writer))]
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            for way in ways:
                way.cancel()
        self.writers.remove(writer)
        for each in writers:
            each.close()

    async def _carry(self, reader, writer):
        pieces = asyncio.Queue(PIECES_MAX)

        async def read():
            with contextlib.suppress(OSError):
                while piece := await reader.read(1 << 16):
                    await pieces.put((self.loop.time() + self.delay, piece))
            await pieces.put((self.loop.time() + self.delay, b""))

        reading = asyncio.create_task(read())
        try:
            with contextlib.suppress(OSError):
                while True:
                    due, piece = await pieces.get()
                    await asyncio.sleep(due - self.loop.time())
                    if not piece:
                        return
                    writer.write(piece)
                    await writer.drain()
        finally:
            reading.cancel()
