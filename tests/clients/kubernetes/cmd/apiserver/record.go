package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"k8s.io/apimachinery/pkg/watch"
)

// change is an event of a watch. Writers give each version of an object a step that they never use again, so a change is
// identified by its kind, object and step.
type change struct {
	kind     watch.EventType
	object   string
	step     int64
	revision uint64
}

// write is a request to change an object. After an error nobody knows whether it was executed.
type write struct {
	change
	// newerThan is the highest revision that any client knew before the request.
	newerThan    uint64
	acknowledged bool
}

// version is a stored version of an object.
type version struct {
	revision uint64
	step     int64
}

// listing is the result of a list, whole or in pages.
type listing struct {
	how      string
	revision uint64
	objects  map[string]version
	// newerThan is what clients knew before the request. It is 0 if the request allowed an older answer.
	newerThan uint64
	// after is the last object that the list leaves out at its beginning.
	after string
}

// reading is the result of reading one object. The version is zero if there was none.
type reading struct {
	object    string
	found     version
	newerThan uint64
}

// history is what a watching client saw without interruption: after a list at the revision from, all changes up to and
// including the revision to.
type history struct {
	watcher  string
	from, to uint64
	changes  []change
}

// record collects what all clients saw.
type record struct {
	// known is the highest revision that the cluster has told any client.
	known atomic.Uint64
	// acknowledged counts successful writes.
	acknowledged atomic.Int64

	mutex     sync.Mutex
	writes    []write
	listings  []listing
	readings  []reading
	histories []*history
}

// learn notes that a client knows this revision.
func (record *record) learn(revision uint64) {
	for {
		known := record.known.Load()
		if known >= revision || record.known.CompareAndSwap(known, revision) {
			return
		}
	}
}

// pace waits until this number of writes has succeeded. It returns false once stop is closed.
func (record *record) pace(ctx context.Context, stop <-chan struct{}, writes int64) bool {
	for {
		select {
		case <-stop:
			return false
		case <-ctx.Done():
			return false
		default:
		}
		if record.acknowledged.Load() >= writes {
			return true
		}
		pause(ctx)
	}
}

func (record *record) addWrite(write write) {
	record.mutex.Lock()
	defer record.mutex.Unlock()
	record.writes = append(record.writes, write)
	if write.acknowledged {
		record.learn(write.revision)
		record.acknowledged.Add(1)
	}
}

func (record *record) addListing(listing listing) {
	record.mutex.Lock()
	defer record.mutex.Unlock()
	record.listings = append(record.listings, listing)
	record.learn(listing.revision)
}

func (record *record) addReading(reading reading) {
	record.mutex.Lock()
	defer record.mutex.Unlock()
	record.readings = append(record.readings, reading)
}

func (record *record) addHistory(history *history) {
	record.mutex.Lock()
	defer record.mutex.Unlock()
	record.histories = append(record.histories, history)
}

// check judges everything against the first history, which covers the whole run.
func (record *record) check() error {
	record.mutex.Lock()
	defer record.mutex.Unlock()
	all := record.histories[0]
	if err := checkOrder(all); err != nil {
		return err
	}
	if err := checkWrites(record.writes, all.changes); err != nil {
		return err
	}
	for _, history := range record.histories[1:] {
		if err := checkHistory(history, all.changes); err != nil {
			return err
		}
	}
	if err := checkListings(record.listings, all.changes); err != nil {
		return err
	}
	return checkReadings(record.readings, all.changes)
}

// checkOrder checks that revisions rise with every change, and that objects are added, modified and deleted in an order
// that is possible.
func checkOrder(history *history) error {
	revision, exists := history.from, map[string]bool{}
	for _, change := range history.changes {
		if change.revision <= revision {
			return fmt.Errorf("%s: %+v follows revision %d", history.watcher, change, revision)
		}
		if exists[change.object] == (change.kind == watch.Added) {
			return fmt.Errorf("%s: %+v, but existed before: %t", history.watcher, change, exists[change.object])
		}
		revision = change.revision
		exists[change.object] = change.kind != watch.Deleted
	}
	return nil
}

// checkWrites checks that every acknowledged write happened once, in the order of the requests, every other at most once,
// and nothing else.
func checkWrites(writes []write, changes []change) error {
	type identity struct {
		kind   watch.EventType
		object string
		step   int64
	}
	happened := map[identity]uint64{}
	for _, change := range changes {
		identity := identity{change.kind, change.object, change.step}
		if first, twice := happened[identity]; twice {
			return fmt.Errorf("%+v happened before, at revision %d", change, first)
		}
		happened[identity] = change.revision
	}
	requested := map[identity]bool{}
	for _, write := range writes {
		identity := identity{write.kind, write.object, write.step}
		requested[identity] = true
		revision, found := happened[identity]
		switch {
		case !found && write.acknowledged:
			return fmt.Errorf("no watch event for the acknowledged write %+v", write)
		case !found:
		case write.revision != 0 && write.revision != revision:
			return fmt.Errorf("the watch has revision %d for %+v", revision, write)
		case revision <= write.newerThan:
			return fmt.Errorf("revision %d for %+v, which began when a later one was known", revision, write)
		}
	}
	for identity, revision := range happened {
		if !requested[identity] {
			return fmt.Errorf("nobody requested %+v at revision %d", identity, revision)
		}
	}
	return nil
}

// checkHistory checks that a watch delivered each change exactly once and in order.
func checkHistory(history *history, changes []change) error {
	begin := sort.Search(len(changes), func(i int) bool { return changes[i].revision > history.from })
	end := sort.Search(len(changes), func(i int) bool { return changes[i].revision > history.to })
	expected := changes[begin:max(begin, end)]
	for i := range max(len(expected), len(history.changes)) {
		switch {
		case i >= len(history.changes):
			return fmt.Errorf("%s is at revision %d without %+v", history.watcher, history.to, expected[i])
		case i >= len(expected):
			return fmt.Errorf("%s received %+v in addition", history.watcher, history.changes[i])
		case expected[i] != history.changes[i]:
			return fmt.Errorf("%s received %+v instead of %+v", history.watcher, history.changes[i], expected[i])
		}
	}
	return nil
}

// checkListings checks that each list has exactly the objects of its revision, and that no list is older than what clients
// knew before.
func checkListings(listings []listing, changes []change) error {
	slices.SortFunc(listings, func(a, b listing) int { return int(a.revision) - int(b.revision) })
	state := map[string]version{}
	for _, listing := range listings {
		for len(changes) > 0 && changes[0].revision <= listing.revision {
			if changes[0].kind == watch.Deleted {
				delete(state, changes[0].object)
			} else {
				state[changes[0].object] = version{changes[0].revision, changes[0].step}
			}
			changes = changes[1:]
		}
		if listing.revision < listing.newerThan {
			return fmt.Errorf("%s at revision %d, but %d was known", listing.how, listing.revision, listing.newerThan)
		}
		expected := maps.Clone(state)
		maps.DeleteFunc(expected, func(object string, _ version) bool { return object <= listing.after })
		if !maps.Equal(expected, listing.objects) {
			return fmt.Errorf("%s at revision %d:\n%v\ninstead of\n%v", listing.how, listing.revision, listing.objects, expected)
		}
	}
	return nil
}

// checkReadings checks that what was read existed, and was not replaced before the latest revision that clients knew.
func checkReadings(readings []reading, changes []change) error {
	versions := map[string][]change{}
	for _, change := range changes {
		versions[change.object] = append(versions[change.object], change)
	}
	for _, reading := range readings {
		// Before its first change, an object does not exist.
		current, replacedAt := version{}, uint64(0)
		isPossible := false
		for _, change := range versions[reading.object] {
			replacedAt = change.revision
			isPossible = isPossible || current == reading.found && replacedAt > reading.newerThan
			current = version{change.revision, change.step}
			if change.kind == watch.Deleted {
				current = version{}
			}
		}
		if !isPossible && current != reading.found {
			return fmt.Errorf("read %+v, but it is %+v since revision %d", reading, current, replacedAt)
		}
	}
	return nil
}
