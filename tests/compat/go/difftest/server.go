package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// server is a process under test, or only the endpoint of a server that runs elsewhere.
type server struct {
	name     string
	endpoint string
	dir      string
	words    []string
	process  *exec.Cmd
	exited   chan struct{}
	usedMTLS atomic.Bool
}

// advertised is the peer URL that both servers announce. The ids of member and cluster are calculated from
// it, so that they are equal on both sides. Nothing ever connects to it.
const advertised = "http://127.0.0.1:2380"

// freePort reserves a port until this program ends, in the way that free_port of servers.py explains.
func freePort() int {
	check := func(err error) {
		if err != nil {
			fatal("no free port: %v", err)
		}
	}
	holder, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	check(err)
	check(syscall.SetsockoptInt(holder, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	check(syscall.Bind(holder, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	address, err := syscall.Getsockname(holder)
	check(err)
	return address.(*syscall.SockaddrInet4).Port
}

func startServer(name, template string) (*server, error) {
	dir, err := os.MkdirTemp("", "etchd-difftest-"+name+"-")
	if err != nil {
		return nil, err
	}
	s := &server{name: name, dir: dir}
	client, peer := freePort(), freePort()
	scheme := "http"
	if slices.Contains(strings.Fields(template), "--client-cert-auth") {
		scheme = "https"
	}
	s.endpoint = fmt.Sprintf("%s://127.0.0.1:%d", scheme, client)
	command := strings.NewReplacer(
		"{dir}", filepath.Join(dir, "data"),
		"{client}", s.endpoint,
		"{peer}", fmt.Sprintf("%s://127.0.0.1:%d", scheme, peer),
		"{advertise}", advertised,
	).Replace(template)
	s.words = strings.Fields(command)
	return s, s.launch()
}

// launch starts the server's process, for the first time or again.
func (s *server) launch() error {
	log, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	process, exited := exec.Command(s.words[0], s.words[1:]...), make(chan struct{})
	process.Stdout, process.Stderr = log, log
	// The servers have to end with this program, even if it is killed.
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := process.Start(); err != nil {
		return fmt.Errorf("%s: %w", s.words[0], err)
	}

	s.process, s.exited = process, exited
	go func() {
		process.Wait()
		close(exited)
	}()
	return nil
}

func (s *server) alive() bool {
	if s.process == nil {
		return true
	}
	select {
	case <-s.exited:
		return false
	default:
		return true
	}
}

func (s *server) logTail() string {
	data, _ := os.ReadFile(filepath.Join(s.dir, "log"))
	if len(data) > 3000 {
		data = data[len(data)-3000:]
	}
	return string(data)
}

func (s *server) stop() {
	if s == nil || s.process == nil {
		return
	}
	s.process.Process.Signal(syscall.SIGKILL)
	<-s.exited
	os.RemoveAll(s.dir)
}

// connect waits until the server answers a linearizable read, which means that it has a leader.
func (s *server) connect() (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	address, hasTLS := strings.CutPrefix(strings.TrimPrefix(s.endpoint, "http://"), "https://")
	if hasTLS {
		config, err := transport.TLSInfo{TrustedCAFile: *flagCA, CertFile: *flagCert, KeyFile: *flagKey}.ClientConfig()
		if err != nil {
			return nil, err
		}
		load := config.GetClientCertificate
		config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			s.usedMTLS.Store(true)
			return load(request)
		}
		security = credentials.NewTLS(config)
	}
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(security),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<31-1), grpc.MaxCallSendMsgSize(1<<31-1)))
	if err != nil {
		return nil, err
	}
	deadline := time.Now().Add(60 * time.Second)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("up")}, grpc.WaitForReady(true))
		var status *pb.StatusResponse
		if err == nil {
			status, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		}
		cancel()
		if err == nil && (hasOwnStorageVersion(status) || oldVersion(status.Version)) {
			return conn, s.checkConfig(hasTLS)
		}
		if !s.alive() {
			return nil, fmt.Errorf("%s exited while starting:\n%s", s.name, s.logTail())
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("%s is not ready after 60 s: %v\n%s", s.name, err, s.logTail())
		}
		select {
		case <-s.exited:
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// checkConfig verifies that a connected server uses the transport and the reactor that it was asked to use.
func (s *server) checkConfig(hasTLS bool) error {
	if hasTLS && !s.usedMTLS.Load() {
		return fmt.Errorf("%s did not ask for a client certificate", s.name)
	}
	if s.process == nil {
		return nil
	}
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", s.process.Process.Pid))
	hasRing := slices.ContainsFunc(descriptors, func(path string) bool {
		target, _ := os.Readlink(path)
		return target == "anon_inode:[io_uring]"
	})
	contradicted := "--io=uring"
	if hasRing {
		contradicted = "--io=epoll"
	}
	if slices.Contains(s.process.Args, contradicted) {
		return fmt.Errorf("%s does not honour %s", s.name, contradicted)
	}
	return nil
}

// hasOwnStorageVersion tells whether the storage version will stay as it is. etcd has none at first, may then show
// 3.5.0, and reaches that of its release a moment after the first election.
func hasOwnStorageVersion(status *pb.StatusResponse) bool {
	return status.StorageVersion != "" && strings.HasPrefix(status.Version, strings.TrimSuffix(status.StorageVersion, "0"))
}

func oldVersion(v string) bool { return strings.HasPrefix(v, "3.4.") || strings.HasPrefix(v, "3.5.") }
