package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// eventually repeats a request until it succeeds.
func eventually(ctx context.Context, request func() error) error {
	for {
		err := request()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("no success in time: %w", err)
		}
		pause(ctx)
	}
}

// pause waits before something is tried again.
func pause(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-time.After(retryInterval):
	}
}

var (
	countsMutex sync.Mutex
	counts      = map[string]int{}
)

// count counts something for the report.
func count(what string) {
	countsMutex.Lock()
	defer countsMutex.Unlock()
	counts[what]++
}

func printCounts() {
	countsMutex.Lock()
	defer countsMutex.Unlock()
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%s: %d\n", what, counts[what])
	}
}
