// cloudload generates the loads of bench/cloud with etcd's client, over mTLS.
//
// Usage: cloudload [FLAG]... fill|open|closed
//
//	fill    writes -bytes of values, of which a compaction keeps -live percent
//	open    sends puts and linearizable gets at -rate each, and watches the puts at each member
//	closed  keeps -clients puts in flight
//
// open and closed print "ready" once connected, run until standard input closes, and then print their results as JSON.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	requestTimeout = 10 * time.Second
	// The puts of open and closed cycle through this many keys.
	loadKeys = 1000
)

var (
	endpoints   = flag.String("endpoints", "", "client URLs of the members, separated by commas")
	cacert      = flag.String("cacert", "", "CA certificate")
	cert        = flag.String("cert", "", "client certificate")
	key         = flag.String("key", "", "key of the client certificate")
	valueSize   = flag.Int("value-size", 256, "bytes per value")
	fillBytes   = flag.Int("bytes", 0, "fill: total size of the values")
	livePercent = flag.Int("live", 100, "fill: percentage of the values that are not overwritten")
	batch       = flag.Int("batch", 20, "fill: puts per transaction")
	rate        = flag.Float64("rate", 200, "open: puts per second, and gets per second")
	seed        = flag.Int64("seed", 0, "open: selects the schedule, and the keys, which loads with other seeds do not share")
	clients     = flag.Int("clients", 2, "fill, closed: requests in flight")
	connections = flag.Int("connections", 1, "closed: connections that the clients share")
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func allEndpoints() []string { return strings.Split(*endpoints, ",") }

// connect returns after a first request to each member, so that no measurement includes a TLS handshake.
func connect(urls ...string) *clientv3.Client {
	tls, err := transport.TLSInfo{TrustedCAFile: *cacert, CertFile: *cert, KeyFile: *key}.ClientConfig()
	check(err)
	client, err := clientv3.New(clientv3.Config{Endpoints: urls, TLS: tls, Logger: zap.NewNop()})
	check(err)
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	for seen := map[uint64]bool{}; len(seen) < len(urls); {
		response, err := client.Get(ctx, loadKey(0), clientv3.WithSerializable())
		check(err)
		seen[response.Header.MemberId] = true
	}
	return client
}

func send(client *clientv3.Client, op clientv3.Op) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_, err := client.Do(ctx, op)
	return err
}

func loadPrefix() string { return fmt.Sprintf("/load/%d/", *seed) }

func loadKey(n int) string { return fmt.Sprintf("%s%04d", loadPrefix(), n%loadKeys) }

func randomValue() string {
	value := make([]byte, *valueSize)
	rand.Read(value)
	return string(value)
}

// begin tells the caller that the load starts. The context ends when the caller closes standard input.
func begin() context.Context {
	running, stop := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	fmt.Println("ready")
	return running
}

// fill mixes live and overwritten values in every transaction, so that no server can reclaim space by just deleting files.
func fill() {
	client, value := connect(allEndpoints()...), randomValue()
	transactions := *fillBytes / *valueSize / *batch
	var writers sync.WaitGroup
	for first := range *clients {
		writers.Go(func() {
			for n := first; n < transactions; n += *clients {
				puts := make([]clientv3.Op, *batch)
				for i := range puts {
					name := fmt.Sprintf("/overwritten/%02d", i)
					if 100*i < *livePercent**batch {
						name = fmt.Sprintf("/live/%08d/%02d", n, i)
					}
					puts[i] = clientv3.OpPut(name, value)
				}
				// A server at its memory limit can time out now and then.
				if txn := clientv3.OpTxn(nil, puts, nil); send(client, txn) != nil {
					check(send(client, txn))
				}
			}
		})
	}
	writers.Wait()
}

func closedLoop() map[string]int64 {
	pool := make([]*clientv3.Client, *connections)
	for i := range pool {
		pool[i] = connect(allEndpoints()...)
	}
	value, running := randomValue(), begin()
	var sent, failed atomic.Int64
	var writers sync.WaitGroup
	for i := range *clients {
		writers.Go(func() {
			for running.Err() == nil {
				if send(pool[i%len(pool)], clientv3.OpPut(loadKey(int(sent.Add(1))), value)) != nil {
					failed.Add(1)
				}
			}
		})
	}
	writers.Wait()
	return map[string]int64{"succeeded": sent.Load() - failed.Load(), "failed": failed.Load()}
}

func main() {
	flag.Parse()
	// The client shares its CPUs with the servers, so it trades memory for fewer collections.
	debug.SetGCPercent(800)
	switch flag.Arg(0) {
	case "fill":
		fill()
	case "open":
		check(json.NewEncoder(os.Stdout).Encode(openLoop()))
	case "closed":
		check(json.NewEncoder(os.Stdout).Encode(closedLoop()))
	default:
		log.Fatal("usage: cloudload [FLAG]... fill|open|closed")
	}
}
