package integration

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
)

// peerProxy is the advertised address of a member. It passes connections of other members on, except for those from
// which the member is cut off.
type peerProxy struct {
	member   *Member
	listener net.Listener
	ends     sync.WaitGroup

	process atomic.Int64

	mu          sync.Mutex
	cut         map[*peerProxy]chan struct{} // each channel is closed when that partition heals
	connections map[net.Conn]net.Conn        // those to the member, by what other members have opened
}

// A member that is refused soon tries again, so it has to wait a little for the refusal.
const refusalDelay = 50 * time.Millisecond

// The proxies of all members of a test.
var everyone sync.Map

func newPeerProxy(t testutil.TB, m *Member) *peerProxy {
	listener, err := net.Listen("tcp", freeAddress(t))
	if err != nil {
		t.Fatal(err)
	}
	p := &peerProxy{member: m, listener: listener, cut: map[*peerProxy]chan struct{}{}, connections: map[net.Conn]net.Conn{}}
	everyone.Store(p, true)
	p.ends.Go(p.accept)
	t.Cleanup(p.close)
	return p
}

func (p *peerProxy) close() {
	everyone.Delete(p)
	p.listener.Close()
	p.mu.Lock()
	for _, healed := range p.cut {
		close(healed)
	}
	clear(p.cut)
	p.mu.Unlock()
	p.drop(func(net.Conn) bool { return true })
	p.ends.Wait()
}

func (p *peerProxy) accept() {
	for {
		from, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.ends.Go(func() { p.pass(from) })
	}
}

func (p *peerProxy) pass(from net.Conn) {
	defer from.Close()
	to, err := net.Dial("tcp", p.member.listenPeer)
	if err != nil {
		time.Sleep(refusalDelay)
		return
	}
	defer to.Close()
	if healed := p.admit(from, to); healed != nil {
		// The connection hangs, as in a real partition. Closing it would cause retries faster than ownerOf can identify them.
		to.Close()
		<-healed
		return
	}
	back := make(chan struct{})
	go func() {
		io.Copy(from, to)
		from.Close()
		to.Close()
		close(back)
	}()
	io.Copy(to, from)
	from.Close()
	to.Close()
	<-back
	p.mu.Lock()
	delete(p.connections, from)
	p.mu.Unlock()
}

// admit registers a connection and returns nil, or returns the channel of the partition that blocks it. Identifying the
// sender takes milliseconds of CPU, so it is done only during a partition.
func (p *peerProxy) admit(from, to net.Conn) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.cut) > 0 {
		if healed := p.cut[ownerOf(from)]; healed != nil {
			return healed
		}
	}
	p.connections[from] = to
	return nil
}

// drop closes the connections that a function chooses.
func (p *peerProxy) drop(chosen func(net.Conn) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for from, to := range p.connections {
		if chosen(from) {
			from.Close()
			to.Close()
		}
	}
}

// ownerOf returns the proxy of the member whose process has opened a connection, or nil. The kernel's table of
// connections has the inode of its socket, and the process has a descriptor of that inode.
func ownerOf(connection net.Conn) *peerProxy {
	port := connection.RemoteAddr().(*net.TCPAddr).Port
	table, err := os.ReadFile("/proc/self/net/tcp")
	if err != nil {
		panic(err)
	}
	var owner *peerProxy
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		// A connection that has ended has no inode.
		if len(fields) < 10 || fields[9] == "0" || !strings.HasSuffix(fields[1], fmt.Sprintf(":%04X", port)) {
			continue
		}
		everyone.Range(func(p, _ any) bool {
			if p.(*peerProxy).hasSocket(fields[9]) {
				owner = p.(*peerProxy)
			}
			return owner == nil
		})
	}
	return owner
}

func (p *peerProxy) hasSocket(inode string) bool {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.process.Load()))
	for _, link := range links {
		if target, _ := os.Readlink(link); target == "socket:["+inode+"]" {
			return true
		}
	}
	return false
}

func (p *peerProxy) separate(other *peerProxy, isCut bool) {
	p.mu.Lock()
	if healed, wasCut := p.cut[other]; isCut && !wasCut {
		p.cut[other] = make(chan struct{})
	} else if !isCut && wasCut {
		close(healed)
		delete(p.cut, other)
	}
	p.mu.Unlock()
	if isCut {
		p.drop(func(from net.Conn) bool { return ownerOf(from) == other })
	}
}

// InjectPartition cuts the connections between a member and others.
func (m *Member) InjectPartition(_ testutil.TB, others ...*Member) {
	for _, other := range others {
		m.peers.separate(other.peers, true)
		other.peers.separate(m.peers, true)
	}
}

// RecoverPartition lets a member and others connect again.
func (m *Member) RecoverPartition(_ testutil.TB, others ...*Member) {
	for _, other := range others {
		m.peers.separate(other.peers, false)
		other.peers.separate(m.peers, false)
	}
}

// Pause cuts the member off from all others.
func (m *Member) Pause() { m.peers.isolate(true) }

// Resume lets the member and all others connect again.
func (m *Member) Resume() { m.peers.isolate(false) }

func (p *peerProxy) isolate(isCut bool) {
	everyone.Range(func(other, _ any) bool {
		if other != p {
			p.separate(other.(*peerProxy), isCut)
			other.(*peerProxy).separate(p, isCut)
		}
		return true
	})
}
