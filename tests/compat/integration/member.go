package integration

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-semver/semver"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/grpctesting"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/storage/backend"
	framecfg "go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/testutils"
)

var (
	// TestTLSInfo is a certificate for "localhost" and 127.0.0.1, which clients and members use too.
	TestTLSInfo = certificate("fixtures", "server")
	// TestTLSInfoIP is a certificate for 127.0.0.1 alone.
	TestTLSInfoIP = certificate("fixtures", "server-ip")
	// TestTLSInfoExpired is no longer valid.
	TestTLSInfoExpired = certificate("fixtures-expired", "server")
	// TestTLSInfoExpiredIP is no longer valid, and was one for 127.0.0.1 alone.
	TestTLSInfoExpiredIP = certificate("fixtures-expired", "server-ip")
	// TestTLSInfoWithSpecificUsage has one certificate for servers and one for clients.
	TestTLSInfoWithSpecificUsage = transport.TLSInfo{
		CertFile: fixture("fixtures", "server-serverusage.crt"), KeyFile: fixture("fixtures", "server-serverusage.key.insecure"),
		ClientCertFile: fixture("fixtures", "client-clientusage.crt"), ClientKeyFile: fixture("fixtures", "client-clientusage.key.insecure"),
		TrustedCAFile: fixture("fixtures", "ca.crt"), ClientCertAuth: true,
	}
	// DefaultTokenJWT makes members sign tokens that live for two seconds.
	DefaultTokenJWT = fmt.Sprintf("jwt,pub-key=%s,priv-key=%s,sign-method=RS256,ttl=2s", TestTLSInfo.CertFile, TestTLSInfo.KeyFile)
)

func certificate(folder, name string) transport.TLSInfo {
	return transport.TLSInfo{
		CertFile: fixture(folder, name+".crt"), KeyFile: fixture(folder, name+".key.insecure"),
		TrustedCAFile: fixture(folder, "ca.crt"), ClientCertAuth: true,
	}
}

// fixture returns the path of a file in the nearest folder of this name, beside the tests or above them.
func fixture(folder, name string) string {
	above, err := os.Getwd()
	if err != nil {
		panic(err)
	}
	for {
		path := filepath.Join(above, folder, name)
		if _, err := os.Stat(path); err == nil || above == filepath.Dir(above) {
			return path
		}
		above = filepath.Dir(above)
	}
}

// MemberConfig is what a test asks of one member.
type MemberConfig struct {
	Name                        string
	UniqNumber                  int64
	MemberNumber                int
	PeerTLS, ClientTLS          *transport.TLSInfo
	AuthToken                   string
	QuotaBackendBytes           int64
	BackendBatchInterval        time.Duration
	MaxTxnOps                   uint
	MaxRequestBytes             uint
	SnapshotCount               uint64
	SnapshotCatchUpEntries      uint64
	GRPCKeepAliveMinTime        time.Duration
	GRPCKeepAliveInterval       time.Duration
	GRPCKeepAliveTimeout        time.Duration
	GRPCAdditionalServerOptions []grpc.ServerOption
	ClientMaxCallSendMsgSize    int
	ClientMaxCallRecvMsgSize    int
	UseIP                       bool
	UseBridge                   bool
	UseTCP                      bool
	EnableLeaseCheckpoint       bool
	LeaseCheckpointInterval     time.Duration
	LeaseCheckpointPersist      bool
	WatchProgressNotifyInterval time.Duration
	MaxLearners                 int
	DisableStrictReconfigCheck  bool
	CorruptCheckTime            time.Duration
	Metrics                     string
}

// Member is one program with its data, which it keeps when it is restarted. Tests change the embedded configuration
// before they start the program.
type Member struct {
	config.ServerConfig
	MemberNumber               int
	PeerTLSInfo, ClientTLSInfo *transport.TLSInfo
	DialOptions                []grpc.DialOption
	KeepDataDirTerminate       bool
	IsLearner                  bool
	Port, GRPCURL              string
	GRPCBridge                 Bridge
	Server                     *Server
	LogObserver                *testutils.LogObserver

	// Client is the client of the tests, ServerClient one that never goes through the bridge. A test may replace both.
	Client, ServerClient *clientv3.Client

	firstServerClient *clientv3.Client

	t          testutil.TB
	cfg        MemberConfig
	listenPeer string
	bridgeAddr string
	peers      *peerProxy
	log        zapcore.Core
	id         types.ID
}

// MustNewMember prepares a member. It does not start it.
func MustNewMember(t testutil.TB, cfg MemberConfig) *Member {
	if cfg.GRPCAdditionalServerOptions != nil {
		t.Skip("a program takes no options of Go's gRPC library")
	}
	if cfg.LeaseCheckpointInterval != 0 {
		t.Skip("no flag sets the interval of lease checkpoints")
	}
	m := &Member{t: t, cfg: cfg, MemberNumber: cfg.MemberNumber, PeerTLSInfo: cfg.PeerTLS, ClientTLSInfo: cfg.ClientTLS}
	m.Name, m.NewCluster, m.InitialClusterToken = cfg.Name, true, "etcd"
	m.observe(t, cfg.Name)
	m.peers = newPeerProxy(t, m)
	m.listenPeer = freeAddress(t)
	m.PeerURLs = types.MustNewURLs([]string{scheme(m.PeerTLSInfo) + "://" + m.peers.listener.Addr().String()})
	m.InitialPeerURLsMap = types.URLsMap{m.Name: m.PeerURLs}
	host := "localhost"
	if cfg.UseIP {
		host = "127.0.0.1"
	}
	_, m.Port, _ = net.SplitHostPort(freeAddress(t))
	m.GRPCURL = scheme(m.ClientTLSInfo) + "://" + net.JoinHostPort(host, m.Port)
	m.ClientURLs = types.MustNewURLs([]string{m.GRPCURL})
	if cfg.UseBridge {
		m.bridgeAddr = freeAddress(t)
		_, port, _ := net.SplitHostPort(m.bridgeAddr)
		m.GRPCURL = scheme(m.ClientTLSInfo) + "://" + net.JoinHostPort(host, port)
	}
	var err error
	if m.DataDir, err = os.MkdirTemp(t.TempDir(), "etcd"); err != nil {
		t.Fatal(err)
	}
	m.ElectionTicks = ElectionTicks
	m.TickMs = uint(framecfg.TickDuration / time.Millisecond)
	m.SnapshotCount, m.SnapshotCatchUpEntries = cfg.SnapshotCount, cfg.SnapshotCatchUpEntries
	m.QuotaBackendBytes, m.MaxTxnOps, m.MaxRequestBytes = cfg.QuotaBackendBytes, cfg.MaxTxnOps, cfg.MaxRequestBytes
	if m.MaxRequestBytes == 0 {
		m.MaxRequestBytes = embed.DefaultMaxRequestBytes
	}
	m.CorruptCheckTime = cfg.CorruptCheckTime
	return m
}

func scheme(info *transport.TLSInfo) string {
	if info == nil {
		return "http"
	}
	return "https"
}

// freeAddress returns an address at which nobody listens.
func freeAddress(t testutil.TB) string {
	for {
		address := fmt.Sprintf("127.0.0.1:%d", lastPort.Add(1))
		listener, err := net.Listen("tcp", address)
		if err == nil {
			listener.Close()
			return address
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatal(err)
		}
	}
}

// observe gives the member a logger for its clients. Tests search what it logs together with the program's own log.
func (m *Member) observe(t testutil.TB, name string) {
	m.log, m.LogObserver = testutils.NewLogObserver(zapcore.DebugLevel)
	tee := zap.WrapCore(func(core zapcore.Core) zapcore.Core { return zapcore.NewTee(core, m.log) })
	m.Logger = zaptest.NewLogger(t, zaptest.Level(zapcore.InfoLevel), zaptest.WrapOptions(tee)).Named(name)
}

// Clone returns a member with the same names, URLs and configuration, which can listen beside the first one.
func (m *Member) Clone(t testutil.TB) *Member {
	clone := MustNewMember(t, m.cfg)
	clone.PeerURLs, clone.InitialPeerURLsMap = m.PeerURLs, m.InitialPeerURLsMap
	return clone
}

func (m *Member) flags() []string {
	election := m.ElectionTicks * int(m.TickMs)
	state := "existing"
	if m.NewCluster {
		state = "new"
	}
	flags := []string{
		"--name=" + m.Name, "--data-dir=" + m.DataDir, "--unsafe-no-fsync", "--bcrypt-cost=4",
		"--listen-client-urls=" + scheme(m.ClientTLSInfo) + "://127.0.0.1:" + m.Port,
		"--advertise-client-urls=" + m.ClientURLs.String(),
		"--listen-peer-urls=" + scheme(m.PeerTLSInfo) + "://" + m.listenPeer,
		"--initial-advertise-peer-urls=" + m.PeerURLs.String(), "--initial-cluster=" + m.InitialPeerURLsMap.String(),
		"--initial-cluster-state=" + state, "--initial-cluster-token=" + m.InitialClusterToken,
		fmt.Sprintf("--election-timeout=%d", election), fmt.Sprintf("--heartbeat-interval=%d", election/10),
		fmt.Sprintf("--strict-reconfig-check=%t", !m.cfg.DisableStrictReconfigCheck),
		fmt.Sprintf("--feature-gates=InitialCorruptCheck=true,LeaseCheckpoint=%t,LeaseCheckpointPersist=%t",
			m.cfg.EnableLeaseCheckpoint, m.cfg.LeaseCheckpointPersist),
	}
	// Some tests set this interval for members within the test process. What is read has up to a tenth more.
	progress := m.cfg.WatchProgressNotifyInterval
	if progress == 0 {
		progress = v3rpc.GetProgressReportInterval().Truncate(time.Second)
	}
	for flag, value := range map[string]any{
		"auth-token": m.cfg.AuthToken, "quota-backend-bytes": m.QuotaBackendBytes, "max-txn-ops": m.MaxTxnOps,
		"backend-batch-interval": m.cfg.BackendBatchInterval, "max-request-bytes": m.MaxRequestBytes,
		"snapshot-count": m.SnapshotCount, "snapshot-catchup-entries": m.SnapshotCatchUpEntries,
		"grpc-keepalive-min-time": m.cfg.GRPCKeepAliveMinTime, "grpc-keepalive-interval": m.cfg.GRPCKeepAliveInterval,
		"grpc-keepalive-timeout": m.cfg.GRPCKeepAliveTimeout, "max-learners": m.cfg.MaxLearners,
		"watch-progress-notify-interval": progress, "corrupt-check-time": m.CorruptCheckTime,
		"metrics": m.cfg.Metrics,
	} {
		if text := fmt.Sprint(value); text != "" && text != "0" && text != "0s" {
			flags = append(flags, "--"+flag+"="+text)
		}
	}
	if m.ForceNewCluster {
		flags = append(flags, "--force-new-cluster")
	}
	if m.ClientTLSInfo != nil && len(m.ClientTLSInfo.CipherSuites) > 0 {
		var names []string
		for _, suite := range m.ClientTLSInfo.CipherSuites {
			names = append(names, tls.CipherSuiteName(suite))
		}
		flags = append(flags, "--cipher-suites="+strings.Join(names, ","))
	}
	return append(append(flags, tlsFlags("", m.ClientTLSInfo)...), tlsFlags("peer-", m.PeerTLSInfo)...)
}

func tlsFlags(prefix string, info *transport.TLSInfo) []string {
	if info == nil {
		return nil
	}
	var flags []string
	for flag, value := range map[string]string{
		"cert-file": info.CertFile, "key-file": info.KeyFile, "client-cert-file": info.ClientCertFile,
		"client-key-file": info.ClientKeyFile, "trusted-ca-file": info.TrustedCAFile,
	} {
		if value != "" {
			flags = append(flags, "--"+prefix+flag+"="+value)
		}
	}
	if info.ClientCertAuth {
		flags = append(flags, "--"+prefix+"client-cert-auth")
	}
	return flags
}

// Launch starts the program. It returns when the program has joined its cluster, which may have no leader yet.
func (m *Member) Launch() error {
	server, err := start(m)
	if err != nil {
		return err
	}
	m.Server = server
	for started := time.Now(); m.find() != nil; time.Sleep(framecfg.TickDuration) {
		if server.hasStopped() {
			return fmt.Errorf("the program ended: %s", server.lastWords())
		}
		if time.Since(started) > patience {
			server.kill()
			return fmt.Errorf("members cannot reach the program: %s", server.lastWords())
		}
	}
	if m.bridgeAddr != "" {
		listener, err := net.Listen("tcp", m.bridgeAddr)
		if err != nil {
			return err
		}
		m.GRPCBridge = newBridge(dialer{"tcp", "127.0.0.1:" + m.Port}, listener)
	}
	if m.ServerClient == nil {
		if m.ServerClient, err = m.client(m.ClientURLs[0].String()); err != nil {
			return err
		}
		m.firstServerClient = m.ServerClient
	}
	if m.Client == nil {
		m.Client, err = NewClientV3(m)
	}
	return err
}

type dialer struct{ network, address string }

func (d dialer) Dial() (net.Conn, error) { return net.Dial(d.network, d.address) }

// find asks the member at its address for other members who it is.
func (m *Member) find() error {
	info := transport.TLSInfo{}
	if m.PeerTLSInfo != nil {
		info = *m.PeerTLSInfo
	}
	body, err := fetch(info, scheme(m.PeerTLSInfo)+"://"+m.listenPeer+"/members")
	if err != nil {
		return err
	}
	var members []struct {
		ID       types.ID
		PeerURLs []string
	}
	if err := json.Unmarshal(body, &members); err != nil {
		return err
	}
	for _, member := range members {
		if len(member.PeerURLs) > 0 && member.PeerURLs[0] == m.PeerURLs[0].String() {
			m.id = member.ID
			return nil
		}
	}
	// A removed member that starts again no longer lists itself.
	if m.id != 0 {
		return nil
	}
	return errors.New("the member does not know itself")
}

func fetch(info transport.TLSInfo, url string) ([]byte, error) {
	through, err := transport.NewTimeoutTransport(info, time.Second, time.Second, time.Second)
	if err != nil {
		return nil, err
	}
	defer through.CloseIdleConnections()
	answer, err := (&http.Client{Transport: through, Timeout: RequestWaitTimeout}).Get(url)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", url, answer.Status)
	}
	return body, err
}

// NewClientV3 returns another client of a member.
func NewClientV3(m *Member) (*clientv3.Client, error) { return m.client(m.GRPCURL) }

func (m *Member) client(endpoint string) (*clientv3.Client, error) {
	cfg := clientv3.Config{
		Endpoints: []string{endpoint}, DialTimeout: RequestWaitTimeout, DialOptions: m.DialOptions, Logger: m.Logger.Named("client"),
		MaxCallSendMsgSize: m.cfg.ClientMaxCallSendMsgSize, MaxCallRecvMsgSize: m.cfg.ClientMaxCallRecvMsgSize,
	}
	if m.ClientTLSInfo != nil {
		var err error
		if cfg.TLS, err = m.ClientTLSInfo.ClientConfig(); err != nil {
			return nil, err
		}
	}
	return newClientV3(cfg)
}

// Bridge returns what a test uses to disturb the connections of its clients.
func (m *Member) Bridge() Bridge {
	if m.GRPCBridge == nil {
		m.t.Fatalf("member %s has no bridge", m.Name)
	}
	return m.GRPCBridge
}

// ID returns the member's id.
func (m *Member) ID() types.ID { return m.id }

// StopNotify returns a channel that is closed when the program has ended.
func (m *Member) StopNotify() <-chan struct{} { return m.Server.StopNotify() }

// ReadyNotify returns a channel that is closed when the program serves clients.
func (m *Member) ReadyNotify() <-chan struct{} { return m.Server.ReadyNotify() }

// URL returns the address for clients.
func (m *Member) URL() string { return m.ClientURLs[0].String() }

// GRPCPortNumber returns the port for clients.
func (m *Member) GRPCPortNumber() string { return m.Port }

// ElectionTimeout returns the time after which a member without a leader starts an election.
func (m *Member) ElectionTimeout() time.Duration { return m.ServerConfig.ElectionTimeout() }

// RecordedRequests would return the requests that a member within the test process has received.
func (m *Member) RecordedRequests() []grpctesting.RequestInfo {
	m.Server.skip()
	return nil
}

// Metric returns the value of the first metric with this name that has all these labels, or "".
func (m *Member) Metric(name string, labels ...string) (string, error) {
	info := transport.TLSInfo{}
	if m.ClientTLSInfo != nil {
		info = *m.ClientTLSInfo
	}
	body, err := fetch(info, m.URL()+"/metrics")
	if err != nil {
		return "", err
	}
lines:
	for line := range strings.Lines(string(body)) {
		if !strings.HasPrefix(line, name) {
			continue
		}
		for _, label := range labels {
			if !strings.Contains(line, label) {
				continue lines
			}
		}
		return strings.Fields(line)[1], nil
	}
	return "", nil
}

func (m *Member) waitFor(t testutil.TB, what string, done func() bool) {
	t.Helper()
	// Asking more often would take time from the members' elections.
	for started := time.Now(); !done(); time.Sleep(5 * framecfg.TickDuration) {
		if time.Since(started) > patience {
			t.Fatalf("member %s has waited %s for %s: %s", m.Name, patience, what, m.Server.lastWords())
		}
	}
}

// WaitStarted waits until the member answers reads that need no leader.
func (m *Member) WaitStarted(t testutil.TB) {
	m.waitFor(t, "an answer", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), RequestWaitTimeout)
		defer cancel()
		_, err := m.Client.Get(ctx, "/", clientv3.WithSerializable())
		return err == nil
	})
}

// WaitOK waits until the member answers and knows a leader.
func (m *Member) WaitOK(t testutil.TB) {
	m.WaitStarted(t)
	m.waitFor(t, "a leader", func() bool { return m.Server.Lead() != 0 })
}

// CheckLeaderTransition waits until the member knows another leader than the old one, and returns its id.
func CheckLeaderTransition(m *Member, old uint64) uint64 {
	for {
		if leader := m.Server.Lead(); leader != 0 && leader != old {
			return leader
		}
		time.Sleep(framecfg.TickDuration)
	}
}

// Close ends the program at once. The data stays.
func (m *Member) Close() {
	if m.GRPCBridge != nil {
		m.GRPCBridge.Close()
		m.GRPCBridge = nil
	}
	for _, client := range []*clientv3.Client{m.ServerClient, m.firstServerClient} {
		if client != nil {
			client.Close()
		}
	}
	m.ServerClient, m.firstServerClient = nil, nil
	if m.Server != nil {
		m.Server.kill()
	}
}

// Stop ends the program at once. The data stays.
func (m *Member) Stop(testutil.TB) { m.Close() }

// Restart starts the program again with its data.
func (m *Member) Restart(testutil.TB) error {
	err := m.Launch()
	// A removed member can exit before Launch polls it. etcd's tests expect a successful restart, and then that exit.
	if err != nil && strings.Contains(err.Error(), "the member has been permanently removed from the cluster") && m.Server.hasStopped() {
		return nil
	}
	return err
}

// Terminate ends the program and removes its data.
func (m *Member) Terminate(t testutil.TB) {
	m.Close()
	m.peers.close()
	if m.KeepDataDirTerminate {
		return
	}
	if err := os.RemoveAll(m.DataDir); err != nil && t != nil {
		t.Fatal(err)
	}
}

// Server is one run of a member's program.
type Server struct {
	member         *Member
	process        *exec.Cmd
	ready, stopped chan struct{}

	mu    sync.Mutex
	lines []string // the last lines of the log
}

func start(m *Member) (*Server, error) {
	s := &Server{member: m, ready: make(chan struct{}), stopped: make(chan struct{})}
	s.process = exec.Command(os.Getenv("ETCHD_TEST_SERVER"), m.flags()...)
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	s.process.Stdout, s.process.Stderr = writer, writer
	err = s.process.Start()
	writer.Close()
	if err != nil {
		reader.Close()
		return nil, err
	}
	m.peers.process.Store(int64(s.process.Process.Pid))
	go func() {
		defer close(s.stopped)
		defer reader.Close()
		lines := bufio.NewScanner(reader)
		lines.Buffer(nil, 16<<20)
		for lines.Scan() {
			s.note(lines.Text())
		}
		s.process.Wait()
	}()
	return s, nil
}

// note hands a line of the program's log to the tests that search it.
func (s *Server) note(line string) {
	s.mu.Lock()
	s.lines = append(s.lines[max(0, len(s.lines)-50):], line)
	s.mu.Unlock()
	if os.Getenv("CLUSTER_DEBUG") != "" {
		fmt.Fprintf(os.Stderr, "%s: %s\n", s.member.Name, line)
	}
	fields := map[string]any{}
	if json.Unmarshal([]byte(line), &fields) != nil {
		return
	}
	entry := zapcore.Entry{Time: time.Now(), Message: fmt.Sprint(fields["msg"])}
	entry.Level, _ = zapcore.ParseLevel(fmt.Sprint(fields["level"]))
	var rest []zapcore.Field
	for name, value := range fields {
		if name != "msg" && name != "level" && name != "ts" && name != "caller" {
			rest = append(rest, zap.Any(name, value))
		}
	}
	s.member.log.Write(entry, rest)
	if entry.Message == "ready to serve client requests" {
		select {
		case <-s.ready:
		default:
			close(s.ready)
		}
	}
}

func (s *Server) lastWords() string {
	if s == nil {
		return "it was never started"
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.lines, "\n")
}

func (s *Server) kill() {
	s.process.Process.Kill()
	<-s.stopped
}

func (s *Server) hasStopped() bool {
	select {
	case <-s.stopped:
		return true
	default:
		return false
	}
}

// StopNotify returns a channel that is closed when the program has ended.
func (s *Server) StopNotify() <-chan struct{} { return s.stopped }

// ReadyNotify returns a channel that is closed when the program serves clients.
func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }

// MemberID returns the member's id.
func (s *Server) MemberID() types.ID { return s.member.id }

func (s *Server) status() *clientv3.StatusResponse {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, err := s.member.ServerClient.Status(ctx, s.member.URL())
	if err != nil {
		return &clientv3.StatusResponse{}
	}
	return status
}

// Lead returns the id of the leader that the member knows, or 0.
func (s *Server) Lead() uint64 { return s.status().Leader }

// Leader returns the id of the leader that the member knows, or 0.
func (s *Server) Leader() types.ID { return types.ID(s.Lead()) }

// AppliedIndex returns the index of the last log entry that the member has applied.
func (s *Server) AppliedIndex() uint64 { return s.status().RaftAppliedIndex }

// ClusterVersion returns the version on which the members have agreed, or nil.
func (s *Server) ClusterVersion() *semver.Version {
	info := transport.TLSInfo{}
	if s.member.PeerTLSInfo != nil {
		info = *s.member.PeerTLSInfo
	}
	body, err := fetch(info, scheme(s.member.PeerTLSInfo)+"://"+s.member.listenPeer+"/version")
	var versions struct{ EtcdCluster string }
	if err != nil || json.Unmarshal(body, &versions) != nil {
		return nil
	}
	version, err := semver.NewVersion(versions.EtcdCluster)
	if err != nil {
		return nil
	}
	return version
}

// Alarm makes a request about alarms.
func (s *Server) Alarm(ctx context.Context, request *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	return ToGRPC(s.member.ServerClient).Maintenance.Alarm(ctx, request)
}

// TryTransferLeadershipOnShutdown makes another member that may vote the leader, if there is one.
func (s *Server) TryTransferLeadershipOnShutdown() error {
	ctx, cancel := context.WithTimeout(context.Background(), RequestTimeout)
	defer cancel()
	list, err := s.member.ServerClient.MemberList(ctx)
	if err != nil {
		return err
	}
	for _, other := range list.Members {
		if other.ID != uint64(s.MemberID()) && !other.IsLearner {
			_, err := s.member.ServerClient.MoveLeader(ctx, other.ID)
			return err
		}
	}
	return nil
}

// skip ends a test that looks into a member.
func (s *Server) skip() { s.member.t.Skip("the test looks into a member within its own process") }

// Backend would return the storage of a member within the test process.
func (s *Server) Backend() backend.Backend {
	s.skip()
	return nil
}

// CorruptionChecker would return a part of a member within the test process.
func (s *Server) CorruptionChecker() etcdserver.CorruptionChecker {
	s.skip()
	return nil
}

// FirstCommitInTermNotify would return a channel of a member within the test process.
func (s *Server) FirstCommitInTermNotify() <-chan struct{} {
	s.skip()
	return nil
}
