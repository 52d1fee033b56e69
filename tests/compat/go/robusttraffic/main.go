// robusttraffic sends the traffic of etcd's robustness suite to a running cluster until its standard input ends:
// transactions, deletes, leases, the updates of Kubernetes, and compactions. It judges nothing.
//
// Usage: robusttraffic ENDPOINT...
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

func main() {
	var running sync.WaitGroup
	background, endpoints, ended := context.Background(), os.Args[1:], make(chan struct{})
	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	load := traffic.KeyValueVeryLow
	for _, kind := range []traffic.Traffic{traffic.EtcdPutDeleteLease, traffic.Kubernetes} {
		shared := traffic.RunTrafficLoopParam{Finish: ended, IDs: clients.IdentityProvider()}
		shared.QPSLimiter = rate.NewLimiter(rate.Limit(load.MaximalQPS), load.BurstableQPS)
		shared.NonUniqueRequestConcurrencyLimiter = traffic.NewConcurrencyLimiter(load.MaxNonUniqueRequestConcurrency)
		shared.KeyStore, shared.Storage = traffic.NewKeyStore(10, "robust"), traffic.NewKubernetesStorage()
		shared.LeaseIDStorage = identity.NewLeaseIDStorage()
		if err := traffic.SimulateKeyValueTraffic(background, &running, &load, endpoints, clients, kind, shared); err != nil {
			log.Fatal(err)
		}
	}
	// A shadow in these tests compares a compaction after half a second, and etcd 3.5.1 has to be asked before the next one.
	compactions := traffic.RunCompactLoopParam{Period: 1500 * time.Millisecond, Finish: ended}
	if err := traffic.SimulateCompactionTraffic(background, &running, nil, endpoints, clients, traffic.EtcdPutDeleteLease, compactions); err != nil {
		log.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
	close(ended)
	running.Wait()
	fmt.Println(report.OperationsMaxRevision(clients.Reports()))
}
