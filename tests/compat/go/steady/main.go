// steady puts at a fixed rate and watches its own puts, with etcd's client, until its standard input ends.
// It prints what it has felt as JSON. A call is never repeated, except by the client itself.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"io"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

type felt struct {
	sync.Mutex   `json:"-"`
	Puts, Events int
	Failures     []string
	// The longest of the puts that began in each tenth of a second since 1970.
	LongestPutMillis map[int64]float64
	// The median time from the beginning of a put to its event.
	EventMillis float64
	// The latency of serializable gets at the servers that are watched.
	GetP99Millis float64
	revision     int64
}

var files transport.TLSInfo

func connect(endpoints string) *clientv3.Client {
	config := clientv3.Config{Endpoints: strings.Split(endpoints, ","), Logger: zap.NewNop()}
	if !files.Empty() {
		var err error
		if config.TLS, err = files.ClientConfig(); err != nil {
			log.Fatal(err)
		}
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func (f *felt) note(change func()) {
	f.Lock()
	defer f.Unlock()
	change()
}

func millis(since time.Time) float64 { return float64(time.Since(since).Microseconds()) / 1000 }

func quantile(values []float64, part float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[int(part*float64(len(values)))]
}

func main() {
	endpoints := flag.String("endpoints", "", "the servers for the puts")
	watched := flag.String("watched", "", "the servers for the watch and the gets; by default the same")
	rate := flag.Int("rate", 500, "puts a second")
	key := flag.String("name", "steady", "the key that is put, watched and read")
	idle := flag.Int("watchers", 0, "further watchers of a key that never changes")
	callers := flag.Int("callers", 0, "puts that may be under way; by default any number")
	flag.StringVar(&files.TrustedCAFile, "cacert", "", "the CA of servers with TLS")
	flag.StringVar(&files.CertFile, "cert", "", "the client certificate for them")
	flag.StringVar(&files.KeyFile, "key", "", "its key")
	flag.Parse()
	// With the default, a backlog of calls makes the collector so busy that the backlog grows.
	debug.SetGCPercent(800)
	if *watched == "" {
		watched = endpoints
	}
	background, writer, reader := context.Background(), connect(*endpoints), connect(*watched)
	for range *idle {
		<-reader.Watch(background, "idle", clientv3.WithCreatedNotify())
	}
	f := felt{LongestPutMillis: map[int64]float64{}}
	var delays, gets []float64
	events := reader.Watch(background, *key, clientv3.WithCreatedNotify())
	last := (<-events).Header.Revision
	go func() {
		for response := range events {
			for _, event := range response.Events {
				began, _ := strconv.ParseInt(string(event.Kv.Value), 10, 64)
				f.note(func() {
					f.Events, last, delays = f.Events+1, event.Kv.ModRevision, append(delays, millis(time.Unix(0, began)))
				})
			}
		}
		f.note(func() { f.Failures = append(f.Failures, "the watch has ended") })
	}()
	os.Stdout.WriteString("ready\n")

	ended, stop := context.WithCancel(background)
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	var calls sync.WaitGroup
	calls.Go(func() {
		for ended.Err() == nil {
			began := time.Now()
			if _, err := reader.Get(ended, *key, clientv3.WithSerializable()); err == nil {
				gets = append(gets, millis(began))
			}
			time.Sleep(5 * time.Millisecond)
		}
	})
	put := func(began time.Time) {
		limited, cancel := context.WithTimeout(background, 30*time.Second)
		defer cancel()
		response, err := writer.Put(limited, *key, strconv.FormatInt(began.UnixNano(), 10))
		f.note(func() {
			if err != nil {
				f.Failures = append(f.Failures, err.Error())
				return
			}
			f.Puts, f.revision = f.Puts+1, max(f.revision, response.Header.Revision)
			tenth := began.UnixMilli() / 100
			f.LongestPutMillis[tenth] = max(f.LongestPutMillis[tenth], millis(began))
		})
	}
	// A put that waits for a caller counts from the moment at which it was due.
	waiting := make(chan time.Time, *rate)
	for range *callers {
		calls.Go(func() {
			for due := range waiting {
				put(due)
			}
		})
	}
	for due := time.Now(); ended.Err() == nil; due = due.Add(time.Second / time.Duration(*rate)) {
		time.Sleep(time.Until(due))
		if *callers > 0 {
			waiting <- due
		} else {
			calls.Go(func() { put(time.Now()) })
		}
	}
	close(waiting)
	calls.Wait()
	for until, isBehind := time.Now().Add(30*time.Second), true; isBehind && time.Now().Before(until); {
		time.Sleep(10 * time.Millisecond)
		f.note(func() { isBehind = last < f.revision })
	}
	f.Lock()
	f.EventMillis, f.GetP99Millis = quantile(delays, 0.5), quantile(gets, 0.99)
	json.NewEncoder(os.Stdout).Encode(&f)
}
