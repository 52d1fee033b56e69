package main

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// timeout is longer than any step takes on a busy machine.
const timeout = time.Minute

// subject is a server binary under test. It dials Unix sockets in `dir`, whose names serve as hosts, so that any
// host name works without DNS.
type subject struct {
	binary, dir string
	*batch
}

func (s *subject) path(name string) string { return filepath.Join(s.dir, name) }

// start runs the binary until the returned function is called.
func (s *subject) start(log string, arguments ...string) (stop func()) {
	command := exec.Command(s.binary, arguments...)
	output := must(os.Create(s.path(log)))
	defer output.Close()
	command.Dir, command.Stderr, command.SysProcAttr = s.dir, output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, command.Start())
	return func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	}
}

// reserveAddress returns a loopback address that the kernel gives to nobody else until this program ends. A server
// can still listen there, because the holding socket does not.
func reserveAddress() string {
	holder := must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	must(0, syscall.SetsockoptInt(holder, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	must(0, syscall.Bind(holder, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	return fmt.Sprintf("127.0.0.1:%d", must(syscall.Getsockname(holder)).(*syscall.SockaddrInet4).Port)
}

func (s *subject) startMember(name, client, peer, others string, flags ...string) (stop func()) {
	client, peer = "https://"+client, "https://"+peer
	for _, prefix := range []string{"--", "--peer-"} {
		flags = append(flags, prefix+"cert-file=../own.pem", prefix+"key-file=../own.pem", prefix+"trusted-ca-file=../ca.pem")
	}
	return s.start(name+".log", append(flags, "--name="+name, "--unsafe-no-fsync", "--listen-client-urls="+client,
		"--advertise-client-urls="+client, "--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer,
		"--initial-cluster="+name+"="+peer+others, "--peer-skip-client-san-verification")...)
}

func (c *chain) config() *tls.Config {
	presented := &tls.Certificate{Certificate: c.presented, PrivateKey: c.key.Signer}
	config := &tls.Config{
		InsecureSkipVerify:   true,
		CurvePreferences:     []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384},
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return presented, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return presented, nil },
	}
	// A TLS 1.2 server can use only a certificate whose curve is also on for key exchange, and rustls has no P-521 there.
	if c.isOld && c.key.name != "P-521" {
		config.MaxVersion = tls.VersionTLS12
	}
	return config
}

// visit returns nil if the server responds to a client with this chain.
func (s *subject) visit(address string, c *chain, serverName string) error {
	plain, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer plain.Close()
	must(0, plain.SetDeadline(time.Now().Add(timeout)))
	config := c.config()
	config.ServerName = serverName
	secure := tls.Client(plain, config)
	if _, err = secure.Write([]byte("GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")); err == nil {
		_, err = http.ReadResponse(bufio.NewReader(secure), nil)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		panic(fmt.Sprintf("%s does not respond; see %s", s.binary, s.dir))
	}
	return err
}

// accept presents every chain to the client port and the peer port of one member.
func (s *subject) accept(peerCRL string) {
	flags := []string{"--client-crl-file=../crl.der", "--peer-crl-file=../" + peerCRL, "--heartbeat-interval=20", "--election-timeout=100"}
	if len(s.allowedHosts) > 0 {
		flags = append(flags, "--client-cert-allowed-hostname="+strings.Join(s.allowedHosts, ","))
	}
	client, peer := reserveAddress(), reserveAddress()
	defer s.startMember("in", client, peer, "", flags...)()
	for end := time.Now().Add(timeout); s.visit(client, s.own, "") != nil; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			panic(fmt.Sprintf("%s does not serve; see %s", s.binary, s.dir))
		}
	}
	for _, c := range s.chains {
		s.record(s, c, clientPort, s.visit(client, c, ""))
		s.record(s, c, peerPort, s.visit(peer, c, ""))
		if c.theme == themeHosts {
			s.record(s, c, serverName, s.visit(client, s.own, c.serverName()))
		}
	}
}

// serve presents a chain at its URL until a client has accepted or rejected it, and then records that.
func (s *subject) serve(c *chain, as direction, done *sync.WaitGroup) (url string) {
	address := fmt.Sprintf("%s:%d", c.host, 10+c.id%batchSize)
	listener := must(net.ListenUnix("unix", &net.UnixAddr{Name: s.path(address)}))
	done.Go(func() {
		defer listener.Close()
		for attempt := 1; ; attempt++ {
			must(0, listener.SetDeadline(time.Now().Add(timeout)))
			plain, err := listener.Accept()
			if err != nil {
				panic(fmt.Sprintf("%s does not dial %s; see %s", s.binary, address, s.dir))
			}
			err = tls.Server(plain, c.config()).Handshake()
			plain.Close()
			// On a busy machine a member may give up a handshake, which looks like a rejection. It dials again.
			if err == nil || as != peerDial || s.expected(c, as) != nil || attempt == 3 {
				s.record(s, c, as, err)
				return
			}
		}
	})
	return "unixs://" + address
}

// dialPeers starts a member of a cluster whose other members present the chains.
func (s *subject) dialPeers() {
	var done sync.WaitGroup
	var others strings.Builder
	for _, c := range s.chains {
		fmt.Fprintf(&others, ",m%d=%s", c.id, s.serve(c, peerDial, &done))
	}
	defer s.startMember("out", reserveAddress(), reserveAddress(), others.String())()
	done.Wait()
}

// dialAsClient runs a client subcommand against servers that present some of the chains.
func (s *subject) dialAsClient() {
	for _, c := range s.chains[:2*len(themes)] {
		var done sync.WaitGroup
		url := s.serve(c, subcommand, &done)
		stop := s.start("get.log", "get", "key", "--cacert=../ca.pem", "--dial-timeout=1m", "--command-timeout=1m", "--endpoints="+url)
		done.Wait()
		stop()
	}
}
