// Emulates a network disk or a network link for devices.py. Like the real ones, both delay many operations concurrently.
// It runs in user space because many kernels lack dm-delay and netem.
//
//   delay disk DIRECTORY SHARED   mounts a FUSE file system with one in-memory file, to back a loop device
//   delay link NAME SHARED        creates a TUN device that returns each packet late, with its addresses swapped
//
// SHARED is a file that holds a `struct shared`. The program prints "ready", and exits when standard input closes.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <linux/ip.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#ifndef FOPEN_PARALLEL_DIRECT_WRITES
#define FOPEN_PARALLEL_DIRECT_WRITES (1 << 6)
#endif

#define SECOND_NS 1000000000L
// An idle device saves up this much of its IOPS and bandwidth.
#define BURST_NS (SECOND_NS / 50)
#define DISK_BYTES (4L << 30)
#define BLOCK_BYTES 4096
#define REQUEST_BYTES (1 << 20)
#define QUEUE_LENGTH 65536
#define FILE_ID (FUSE_ROOT_ID + 1)
#define CACHE_SECONDS 86400

// Keep in sync with `Shared` in devices.py.
static volatile struct shared {
    // Set by the caller at any time. Zero disables a limit.
    int64_t delay_ns, iops, bytes_per_second;
    // Totals. busy_ns is the modelled time with at least one operation in flight.
    int64_t bytes_written, busy_ns;
} *shared;

static struct operation {
    enum { READ, WRITE, PACKET } kind;
    uint64_t fuse_id;
    void *data;
    int64_t bytes, due;
} queue[QUEUE_LENGTH];
static uint64_t head, tail;

static int device;
static char *image;

static void require(bool condition, const char *what) {
    if (!condition) {
        perror(what);
        exit(1);
    }
}

static int64_t now_ns() {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

static int64_t max(int64_t a, int64_t b) { return a > b ? a : b; }

// Takes `cost` from a token bucket, which is represented by the time at which it is out of debt.
static int64_t charge(int64_t paid_at, int64_t now, int64_t cost, int64_t per_second) {
    return per_second ? max(paid_at, now - BURST_NS) + cost * SECOND_NS / per_second : 0;
}

static void enqueue(struct operation operation) {
    static int64_t iops_paid_at, bytes_paid_at, busy_until;
    int64_t now = now_ns();
    iops_paid_at = charge(iops_paid_at, now, 1, shared->iops);
    bytes_paid_at = charge(bytes_paid_at, now, operation.bytes, shared->bytes_per_second);
    operation.due = max(now, max(iops_paid_at, bytes_paid_at)) + shared->delay_ns;
    shared->busy_ns += max(0, operation.due - max(now, busy_until));
    busy_until = max(busy_until, operation.due);
    queue[tail++ % QUEUE_LENGTH] = operation;
}

static void respond(uint64_t id, int error, void *data, size_t bytes) {
    struct fuse_out_header header = {.len = sizeof header + bytes, .error = -error, .unique = id};
    struct iovec parts[] = {{&header, sizeof header}, {data, bytes}};
    // These errors mean that the request was interrupted, or that the file system is unmounted.
    require(writev(device, parts, 2) >= 0 || errno == ENOENT || errno == ENODEV, "FUSE response");
}

static struct fuse_attr attributes(uint64_t node) {
    mode_t mode = node == FUSE_ROOT_ID ? S_IFDIR | 0700 : S_IFREG | 0600;
    return (struct fuse_attr){.ino = node, .size = DISK_BYTES, .mode = mode, .nlink = 1, .blksize = BLOCK_BYTES};
}

// Blocks that have only ever held zeros are skipped, so that they take no memory.
static void store(uint64_t offset, const char *data, size_t bytes) {
    static const char zeros[BLOCK_BYTES];
    static bool is_used[DISK_BYTES / BLOCK_BYTES];
    for (size_t at = 0; at < bytes; at += BLOCK_BYTES) {
        size_t block = (offset + at) / BLOCK_BYTES;
        if (is_used[block] || memcmp(data + at, zeros, BLOCK_BYTES)) {
            is_used[block] = true;
            memcpy(image + offset + at, data + at, BLOCK_BYTES);
        }
    }
}

static void handle_request(const struct fuse_in_header *request) {
    uint64_t id = request->unique;
    switch (request->opcode) {
    case FUSE_INIT: {
        struct fuse_init_out out = {
            .major = FUSE_KERNEL_VERSION,
            .minor = FUSE_KERNEL_MINOR_VERSION,
            .flags = FUSE_ASYNC_READ | FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
            .max_background = 512,
            .congestion_threshold = 512,
            .max_write = REQUEST_BYTES,
            .max_pages = REQUEST_BYTES / BLOCK_BYTES,
        };
        respond(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_LOOKUP: {
        struct fuse_entry_out out = {
            .nodeid = FILE_ID, .entry_valid = CACHE_SECONDS, .attr_valid = CACHE_SECONDS, .attr = attributes(FILE_ID)};
        respond(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_GETATTR:
    case FUSE_SETATTR: {
        struct fuse_attr_out out = {.attr_valid = CACHE_SECONDS, .attr = attributes(request->nodeid)};
        respond(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_OPEN: {
        struct fuse_open_out out = {.open_flags = FOPEN_DIRECT_IO | FOPEN_PARALLEL_DIRECT_WRITES};
        respond(id, 0, &out, sizeof out);
        break;
    }
    case FUSE_READ: {
        const struct fuse_read_in *in = (const void *)(request + 1);
        enqueue((struct operation){.kind = READ, .fuse_id = id, .data = image + in->offset, .bytes = in->size});
        break;
    }
    case FUSE_WRITE: {
        const struct fuse_write_in *in = (const void *)(request + 1);
        enqueue((struct operation){.kind = WRITE, .fuse_id = id, .bytes = in->size});
        store(in->offset, (const char *)(in + 1), in->size);
        shared->bytes_written += in->size;
        break;
    }
    case FUSE_FORGET:
    case FUSE_BATCH_FORGET:
    case FUSE_INTERRUPT:
        break;  // The kernel expects no response.
    default:
        respond(id, ENOSYS, nullptr, 0);
    }
}

// Swapping the addresses keeps the IP and TCP checksums valid.
static void handle_packet(const struct iphdr *packet, size_t bytes) {
    if (packet->version != 4) return;
    struct iphdr *copy = malloc(bytes);
    require(copy, "malloc");
    memcpy(copy, packet, bytes);
    copy->saddr = packet->daddr;
    copy->daddr = packet->saddr;
    enqueue((struct operation){.kind = PACKET, .data = copy, .bytes = bytes});
}

static void complete(const struct operation *operation) {
    switch (operation->kind) {
    case READ:
        respond(operation->fuse_id, 0, operation->data, operation->bytes);
        break;
    case WRITE:
        respond(operation->fuse_id, 0, &(struct fuse_write_out){.size = operation->bytes}, sizeof(struct fuse_write_out));
        break;
    case PACKET:
        require(write(device, operation->data, operation->bytes) >= 0, "TUN write");
        free(operation->data);
    }
}

static void create_disk(const char *directory) {
    device = open("/dev/fuse", O_RDWR | O_NONBLOCK);
    require(device >= 0, "/dev/fuse");
    image = mmap(nullptr, DISK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    require(image != MAP_FAILED, "mmap");
    madvise(image, DISK_BYTES, MADV_HUGEPAGE);
    char options[64];
    snprintf(options, sizeof options, "fd=%d,rootmode=40000,user_id=0,group_id=0", device);
    require(mount("delay", directory, "fuse", 0, options) == 0, "FUSE mount");
}

static void create_link(const char *name) {
    device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    require(device >= 0, "/dev/net/tun");
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);
    require(ioctl(device, TUNSETIFF, &request) == 0, "TUNSETIFF");
}

static void serve(bool is_disk) {
    size_t capacity = REQUEST_BYTES + FUSE_MIN_READ_BUFFER;
    void *input = malloc(capacity);
    require(input, "malloc");
    for (;;) {
        while (head < tail && queue[head % QUEUE_LENGTH].due <= now_ns()) complete(&queue[head++ % QUEUE_LENGTH]);

        bool has_room = tail - head < QUEUE_LENGTH;
        ssize_t bytes = has_room ? read(device, input, capacity) : 0;
        if (bytes > 0) {
            if (is_disk) handle_request(input);
            else handle_packet(input, bytes);
            continue;
        }
        if (bytes < 0 && errno == ENODEV) return;  // Unmounted.

        int64_t wait = head < tail ? max(0, queue[head % QUEUE_LENGTH].due - now_ns()) : SECOND_NS;
        struct pollfd files[] = {{.fd = STDIN_FILENO, .events = POLLIN}, {.fd = device, .events = has_room ? POLLIN : 0}};
        ppoll(files, 2, &(struct timespec){wait / SECOND_NS, wait % SECOND_NS}, nullptr);
        if (files[0].revents) return;
    }
}

int main(int argc, char **argv) {
    if (argc != 4) {
        fputs("usage: delay disk DIRECTORY SHARED | delay link NAME SHARED\n", stderr);
        return 2;
    }
    shared = mmap(nullptr, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open(argv[3], O_RDWR), 0);
    require(shared != MAP_FAILED, argv[3]);
    // Real devices do not wait for a CPU. If these calls fail, the caller's check of the model shows the effect.
    setpriority(PRIO_PROCESS, 0, -15);
    prctl(PR_SET_TIMERSLACK, 1);

    bool is_disk = strcmp(argv[1], "disk") == 0;
    if (is_disk) create_disk(argv[2]);
    else create_link(argv[2]);
    puts("ready");
    fflush(stdout);
    serve(is_disk);
    return 0;
}
