// Package testserver starts a server's program for the storage tests of Kubernetes. It replaces their package
// of the same name, which runs etcd inside the test process. ETCHD_TEST_SERVER names the program.
package testserver

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// The time limit until a server accepts clients.
const patience = 60 * time.Second

// T is what this package needs of a test. Not all callers have a testing.TB.
type T interface {
	Cleanup(func())
	Fatal(...any)
	Helper()
	TempDir() string
}

func newConfig(t T) *embed.Config {
	config := embed.NewConfig()
	config.Dir = t.TempDir()
	client, peer := freeURL(t), freeURL(t)
	config.ListenClientUrls, config.AdvertiseClientUrls = []url.URL{client}, []url.URL{client}
	config.ListenPeerUrls, config.AdvertisePeerUrls = []url.URL{peer}, []url.URL{peer}
	config.InitialCluster = config.InitialClusterFromName(config.Name)
	return config
}

func freeURL(t T) url.URL {
	listener, err := net.Listen("tcp", "localhost:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	return url.URL{Scheme: "http", Host: net.JoinHostPort("localhost", port)}
}

// RunEtcd starts a server that ends with the test, and returns a client for it. The tweaks change addresses,
// certificates or intervals. Two tests may get the same port. The second one then tries again.
func RunEtcd(t T, tweaks ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	tries := 5
	for {
		chosen := newConfig(t)
		for _, tweak := range tweaks {
			tweak(chosen)
		}
		err := start(t, chosen)
		if err == nil {
			return connect(t, chosen)
		}
		if tries--; tries == 0 {
			t.Fatal(err)
		}
	}
}

func start(t T, config *embed.Config) error {
	var log bytes.Buffer
	server := exec.Command(os.Getenv("ETCHD_TEST_SERVER"), arguments(config)...)
	server.Stdout, server.Stderr = &log, &log
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Wait() }()
	until := time.After(patience)
	for {
		select {
		case err := <-ended:
			return fmt.Errorf("the server ended: %v\n%s", err, log.String())
		case <-until:
			server.Process.Kill()
			<-ended
			return fmt.Errorf("the server is not ready\n%s", log.String())
		case <-time.After(10 * time.Millisecond):
		}
		if connection, err := net.Dial("tcp", config.ListenClientUrls[0].Host); err == nil {
			connection.Close()
			if isReady(t, config) {
				break
			}
		}
	}
	t.Cleanup(func() {
		server.Process.Kill()
		<-ended
	})
	return nil
}

// isReady reports whether the server responds to a read. It listens before it has elected itself, and tests that
// count reads have to end before Kubernetes' compactor makes its first one.
func isReady(t T, config *embed.Config) bool {
	client := connect(t, config)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_, err := client.KV.Get(ctx, "ready")
	return err == nil
}

func arguments(config *embed.Config) []string {
	client, peer := config.ListenClientUrls[0].String(), config.ListenPeerUrls[0].String()
	arguments := []string{
		"--name=" + config.Name, "--data-dir=" + filepath.Join(config.Dir, "data"), "--unsafe-no-fsync", "--log-level=error",
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=" + config.InitialCluster,
		fmt.Sprintf("--quota-backend-bytes=%d", config.QuotaBackendBytes),
		fmt.Sprintf("--watch-progress-notify-interval=%s", config.WatchProgressNotifyInterval),
	}
	if tls := config.ClientTLSInfo; !tls.Empty() {
		arguments = append(arguments, "--cert-file="+tls.CertFile, "--key-file="+tls.KeyFile, "--trusted-ca-file="+tls.TrustedCAFile)
	}
	return arguments
}

func connect(t T, config *embed.Config) *kubernetes.Client {
	tls, err := config.ClientTLSInfo.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	endpoints := strings.Split(config.AdvertiseClientUrls[0].String(), ",")
	client, err := kubernetes.New(clientv3.Config{
		TLS: tls, Endpoints: endpoints, DialTimeout: 10 * time.Second, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	// The tests count the requests that are made.
	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV, client.Kubernetes = storagetesting.NewKVRecorder(client.KV, recorder), recorder
	return client
}
