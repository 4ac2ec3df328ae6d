// Command apiserver runs Kubernetes' API server for custom resources on an etcd-compatible cluster, uses it as controllers
// do, and checks what its clients saw: every acknowledged write is in every watch exactly once and in order, every list has
// exactly the objects of its revision, and nothing read is older than what was known before.
//
// Two API servers run in this process, as in a control plane with several nodes. One has the watch cache; through the
// other, every list and every watch reaches the cluster.
//
// Meanwhile the program asks for faults: it prints a line "please " with what to do, and waits for a line on standard
// input. With -requests it asks for nothing, and prints how long requests took.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/component-base/metrics/legacyregistry"
)

const (
	writers = 8
	// writesPerStage is how many writes must succeed between one fault and the next.
	writesPerStage = 100
	// longest ends a run that hangs. It is far above what any machine needs.
	longest = 10 * time.Minute
	// retryInterval is the pause before something is tried again.
	retryInterval = 20 * time.Millisecond
)

// faults are the requests to the caller, in this order.
var faults = []string{"move the leader", "defragment", "kill the leader", "start", "kill a follower", "compact", "start"}

func main() {
	endpoints := flag.String("endpoints", "http://localhost:2379", "comma-separated endpoints of the cluster")
	requests := flag.Int("requests", 0, "measure this number of requests, without faults")
	seed := flag.Uint64("seed", 1, "chooses what clients do")
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), longest)
	defer cancel()
	if err := run(ctx, strings.Split(*endpoints, ","), *requests, *seed); err != nil {
		fail(err)
	}
}

// fail ends the program.
func fail(err error) {
	fmt.Println("FAILED:", err)
	os.Exit(1)
}

func run(ctx context.Context, endpoints []string, requests int, seed uint64) error {
	cached, err := startAPIServer(ctx, "the watch cache", endpoints, true)
	if err != nil {
		return err
	}
	direct, err := startAPIServer(ctx, "the API server without cache", endpoints, false)
	if err != nil {
		return err
	}
	if err := defineResource(ctx, cached); err != nil {
		return err
	}
	for _, server := range []*apiServer{cached, direct} {
		if err := server.waitUntilServed(ctx); err != nil {
			return err
		}
	}
	events, err := newExpiringEvents(endpoints)
	if err != nil {
		return err
	}
	load := &load{cached: cached, direct: direct, events: events, record: &record{}, stop: make(chan struct{})}
	if err := load.begin(ctx, requests, seed); err != nil {
		return err
	}
	began := time.Now()
	if requests == 0 {
		if err := load.injectFaults(ctx, endpoints); err != nil {
			return err
		}
	} else {
		load.writing.Wait()
	}
	fmt.Printf("seconds: %.2f\n", time.Since(began).Seconds())
	if err := load.end(ctx); err != nil {
		return err
	}
	if err := report(load); err != nil {
		return err
	}
	if err := load.record.check(); err != nil {
		return err
	}
	return load.record.proveCheck()
}

// load is everything that clients do at the same time.
type load struct {
	cached, direct *apiServer
	events         *expiringEvents
	record         *record
	writers        []*writer
	watchers       []*watcher
	// stop is closed when writers and listers shall end.
	stop             chan struct{}
	writing, running sync.WaitGroup
}

// start runs a task that load.end waits for.
func (load *load) start(task func() error) {
	load.running.Go(func() {
		if err := task(); err != nil {
			fail(err)
		}
	})
}

func (load *load) begin(ctx context.Context, requests int, seed uint64) error {
	load.watchers = []*watcher{
		// The first must see everything, because all else is compared with it.
		{name: "the direct watch", server: load.direct, record: load.record},
		{name: "a short direct watch", server: load.direct, record: load.record, seconds: 2},
		{name: "a cached watch", server: load.cached, record: load.record, mayListAgain: true},
		{name: "a short cached watch", server: load.cached, record: load.record, mayListAgain: true, seconds: 3},
	}
	for _, watcher := range load.watchers {
		if err := watcher.list(ctx); err != nil {
			return err
		}
		load.start(func() error { return watcher.run(ctx) })
	}
	for number := range writers {
		server := []*apiServer{load.cached, load.direct}[number%2]
		writer := newWriter(number, server, load.record, seed)
		load.writers = append(load.writers, writer)
		load.writing.Go(func() {
			if err := writer.run(ctx, load.stop, requests/writers); err != nil {
				fail(err)
			}
		})
	}
	for _, server := range []*apiServer{load.cached, load.direct} {
		load.start(func() error { return lister(ctx, load.stop, server, load.record) })
	}
	load.start(func() error { return load.events.create(ctx, load.stop, load.record) })
	load.start(func() error { return load.events.follow(ctx, load.stop) })
	return nil
}

// injectFaults asks for one fault after another, and waits for successful writes before and after each.
func (load *load) injectFaults(ctx context.Context, endpoints []string) error {
	answers := bufio.NewScanner(os.Stdin)
	for _, fault := range faults {
		if err := load.waitForWrites(ctx); err != nil {
			return fmt.Errorf("before the request to %s: %w", fault, err)
		}
		if fault == "compact" {
			if err := load.compact(ctx, endpoints); err != nil {
				return fmt.Errorf("compaction: %w", err)
			}
			continue
		}
		fmt.Println("please", fault)
		if !answers.Scan() {
			return fmt.Errorf("no answer to the request to %s", fault)
		}
	}
	return load.waitForWrites(ctx)
}

// waitForWrites waits until some more writes have succeeded.
func (load *load) waitForWrites(ctx context.Context) error {
	enough := load.record.acknowledged.Load() + writesPerStage
	return eventually(ctx, func() error {
		if now := load.record.acknowledged.Load(); now < enough {
			return fmt.Errorf("%d writes have succeeded; waiting for %d", now, enough)
		}
		return nil
	})
}

// end stops the writers, and waits until every watcher has seen everything.
func (load *load) end(ctx context.Context) error {
	close(load.stop)
	load.writing.Wait()
	last := newWriter(writers, load.direct, load.record, 0)
	write := write{change: change{watch.Added, endObject, 1, 0}}
	object := last.object(write.change)
	err := eventually(ctx, func() error {
		_, err := load.direct.records.Create(ctx, object, metav1.CreateOptions{})
		if apierrors.IsAlreadyExists(err) {
			return nil // An attempt that seemed to fail.
		}
		return err
	})
	if err != nil {
		return err
	}
	load.record.addWrite(write)
	load.running.Wait()
	return nil
}

// report prints what happened, and the latency of writes.
func report(load *load) error {
	var latencies []time.Duration
	for _, writer := range load.writers {
		latencies = append(latencies, writer.latencies...)
	}
	slices.Sort(latencies)
	fmt.Println("successful writes:", len(latencies))
	fmt.Printf("median ms: %.2f\n", float64(latencies[len(latencies)/2].Microseconds())/1000)
	fmt.Printf("p99 ms: %.2f\n", float64(latencies[len(latencies)*99/100].Microseconds())/1000)
	printCounts()
	streams, err := finishedCalls("RangeStream")
	fmt.Println("lists that the cluster streamed:", streams)
	if err == nil && streams == 0 {
		err = errors.New("the API servers did not use RangeStream")
	}
	return err
}

// finishedCalls returns how many calls of a method to the cluster have succeeded, from the API servers' metrics.
func finishedCalls(method string) (float64, error) {
	families, err := legacyregistry.DefaultGatherer.Gather()
	if err != nil {
		return 0, err
	}
	calls := 0.0
	for _, family := range families {
		if family.GetName() != "grpc_client_handled_total" {
			continue
		}
		for _, metric := range family.Metric {
			labels := map[string]string{}
			for _, label := range metric.Label {
				labels[label.GetName()] = label.GetValue()
			}
			if labels["grpc_method"] == method && labels["grpc_code"] == "OK" {
				calls += metric.Counter.GetValue()
			}
		}
	}
	return calls, nil
}
