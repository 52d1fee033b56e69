package main

import (
	"context"
	"encoding/binary"
	"math/rand"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Each value starts with the scheduled time of its put, which identifies the put to the watcher.
const stampBytes = 8

// A sample is one request or event. Times are nanoseconds since the start of the load.
type sample struct {
	Due    time.Duration `json:"due"`
	End    time.Duration `json:"end"`
	Failed bool          `json:"failed"`
}

// sendAtRate sends requests with exponential interarrival times, regardless of responses. The seed fixes the schedule.
func sendAtRate(running context.Context, start time.Time, seed int64, request func(n int, due time.Duration) error) []*sample {
	random := rand.New(rand.NewSource(seed))
	samples := []*sample{}
	var requests sync.WaitGroup
	var due time.Duration
	for n := 0; running.Err() == nil; n++ {
		due += time.Duration(random.ExpFloat64() / *rate * float64(time.Second))
		// time.Sleep can be a millisecond late, which would count as latency.
		for time.Since(start) < due {
			wait := syscall.NsecToTimespec(int64(due - time.Since(start)))
			syscall.Nanosleep(&wait, nil)
		}
		s := &sample{Due: due}
		samples = append(samples, s)
		requests.Go(func() {
			s.Failed = request(n, s.Due) != nil
			s.End = time.Since(start)
		})
	}
	requests.Wait()
	return samples
}

// awaitEvents returns a sample for the event of each acknowledged put. An event that never arrives counts as failed.
func awaitEvents(start time.Time, puts []*sample, arrivals *sync.Map) []*sample {
	events := []*sample{}
	deadline := time.Now().Add(requestTimeout)
	for _, put := range puts {
		if put.Failed {
			continue
		}
		arrival, found := arrivals.Load(put.Due)
		for !found && time.Now().Before(deadline) {
			time.Sleep(10 * time.Millisecond)
			arrival, found = arrivals.Load(put.Due)
		}
		end, _ := arrival.(time.Time)
		events = append(events, &sample{Due: put.Due, End: end.Sub(start), Failed: !found})
	}
	return events
}

// watchAt notes when each event arrives from one member, by the scheduled time of its put.
func watchAt(url string) *sync.Map {
	watch := connect(url).Watch(context.Background(), loadPrefix(), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	select {
	case created := <-watch:
		check(created.Err())
	case <-time.After(requestTimeout):
		check(context.DeadlineExceeded)
	}

	var arrivals sync.Map
	go func() {
		for response := range watch {
			for _, event := range response.Events {
				arrivals.Store(time.Duration(binary.BigEndian.Uint64(event.Kv.Value)), time.Now())
			}
		}
	}()
	return &arrivals
}

func openLoop() map[string][]*sample {
	writer, reader := connect(allEndpoints()...), connect(allEndpoints()...)
	var watchers []*sync.Map
	for _, url := range allEndpoints() {
		watchers = append(watchers, watchAt(url))
	}
	padding, running, start := randomValue()[stampBytes:], begin(), time.Now()

	gets := make(chan []*sample)
	go func() {
		gets <- sendAtRate(running, start, 2**seed+1, func(n int, _ time.Duration) error {
			// Half the index selects a key that the puts have already written.
			return send(reader, clientv3.OpGet(loadKey(n/2)))
		})
	}()
	puts := sendAtRate(running, start, 2**seed+2, func(n int, due time.Duration) error {
		stamp := binary.BigEndian.AppendUint64(nil, uint64(due))
		return send(writer, clientv3.OpPut(loadKey(n), string(stamp)+padding))
	})

	events := []*sample{}
	for _, arrivals := range watchers {
		events = append(events, awaitEvents(start, puts, arrivals)...)
	}
	return map[string][]*sample{"put": puts, "get": <-gets, "watch": events}
}
