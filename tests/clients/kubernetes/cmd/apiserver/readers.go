package main

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
)

// endObject is created after all other writes; a watcher that sees it is finished.
const endObject = "the-end"

const (
	// pageSize is smaller than what one writer creates.
	pageSize = 7
	// writesPerList is how many writes succeed between two lists through one API server.
	writesPerList = 20
)

// watcher follows all records, as informers do: after a list, it watches from there, and watches again from the last known
// revision when a watch ends.
type watcher struct {
	name   string
	server *apiServer
	record *record
	// seconds after which the API server ends a watch. It sends a bookmark before.
	seconds int64
	// mayListAgain is false for a watcher that must be able to continue in any case.
	mayListAgain bool
	history      *history
	// seen is the revision of the last change, for other tasks.
	seen atomic.Uint64
}

func (watcher *watcher) run(ctx context.Context) error {
	for {
		isFinished, err := watcher.watch(ctx)
		switch {
		case isFinished:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("%s did not see the last object, but revision %d", watcher.name, watcher.history.to)
		case apierrors.IsResourceExpired(err) || apierrors.IsGone(err):
			if !watcher.mayListAgain {
				return fmt.Errorf("%s cannot continue after revision %d: %w", watcher.name, watcher.history.to, err)
			}
			if err := watcher.list(ctx); err != nil {
				return err
			}
			count("watches that had to list again")
		case err != nil:
			count("watches that failed")
			pause(ctx)
		}
	}
}

// list begins a new history.
func (watcher *watcher) list(ctx context.Context) error {
	return eventually(ctx, func() error {
		listing, err := listRecords(ctx, watcher.server, watcher.record, 0)
		if err != nil {
			return err
		}
		watcher.record.addListing(listing)
		watcher.history = &history{watcher: watcher.name, from: listing.revision, to: listing.revision}
		watcher.record.addHistory(watcher.history)
		return nil
	})
}

// watch follows one watch until it ends, and returns whether the last object was seen.
func (watcher *watcher) watch(ctx context.Context) (bool, error) {
	history := watcher.history
	options := metav1.ListOptions{
		ResourceVersion:     strconv.FormatUint(history.to, 10),
		AllowWatchBookmarks: true,
	}
	if watcher.seconds != 0 {
		options.TimeoutSeconds = &watcher.seconds
	}
	events, err := watcher.server.records.Watch(ctx, options)
	if err != nil {
		return false, err
	}
	defer events.Stop()
	for event := range events.ResultChan() {
		if event.Type == watch.Error {
			return false, apierrors.FromObject(event.Object)
		}
		object := event.Object.(*unstructured.Unstructured)
		version, err := versionOf(object)
		if err != nil {
			return false, err
		}
		if event.Type == watch.Bookmark {
			count("bookmarks")
			history.to = max(history.to, version.revision)
			continue
		}
		if version.revision <= history.to {
			return false, fmt.Errorf("%s received revision %d after %d", watcher.name, version.revision, history.to)
		}
		history.to = version.revision
		watcher.seen.Store(version.revision)
		history.changes = append(history.changes, change{event.Type, object.GetName(), version.step, version.revision})
		if object.GetName() == endObject {
			return true, nil
		}
	}
	return false, nil
}

// lister lists all records in every way, one after another, until stop is closed.
func lister(ctx context.Context, stop <-chan struct{}, server *apiServer, record *record) error {
	ways := []func() (listing, error){
		func() (listing, error) { return listRecords(ctx, server, record, 0) },
		func() (listing, error) { return listRecords(ctx, server, record, pageSize) },
		func() (listing, error) { return streamRecords(ctx, server, record) },
	}
	for turn := int64(0); record.pace(ctx, stop, turn*writesPerList); turn++ {
		listing, err := ways[turn%int64(len(ways))]()
		if err != nil {
			// A page may ask for a revision that was compacted meanwhile, or a member is gone.
			count("lists that failed")
			continue
		}
		record.addListing(listing)
		count("lists")
	}
	return ctx.Err()
}

// listRecords lists all records, in pages if limit is not 0.
func listRecords(ctx context.Context, server *apiServer, record *record, limit int64) (listing, error) {
	result := listing{
		how:       fmt.Sprintf("list through %s in pages of %d", server.name, limit),
		newerThan: record.known.Load(),
		objects:   map[string]version{},
	}
	options := metav1.ListOptions{Limit: limit}
	for {
		page, err := server.records.List(ctx, options)
		if err != nil {
			return listing{}, err
		}
		if err := result.addPage(page); err != nil {
			return listing{}, err
		}
		if options.Continue = page.GetContinue(); options.Continue == "" {
			return result, nil
		}
	}
}

// addPage adds the objects of a page, which must be of the same revision as the pages before.
func (listing *listing) addPage(page *unstructured.UnstructuredList) error {
	revision, err := revisionOf(page.GetResourceVersion())
	if err != nil {
		return err
	}
	if listing.revision != 0 && listing.revision != revision {
		fail(fmt.Errorf("%s: a page at revision %d follows one at %d", listing.how, revision, listing.revision))
	}
	listing.revision = revision
	for _, object := range page.Items {
		version, err := versionOf(&object)
		if err != nil {
			return err
		}
		if _, twice := listing.objects[object.GetName()]; twice {
			fail(fmt.Errorf("%s: %s twice", listing.how, object.GetName()))
		}
		listing.objects[object.GetName()] = version
	}
	return nil
}

// streamRecords lists all records by a watch that sends them first, as informers do since Kubernetes 1.35.
func streamRecords(ctx context.Context, server *apiServer, record *record) (listing, error) {
	result := listing{
		how:       "streaming list through " + server.name,
		newerThan: record.known.Load(),
		objects:   map[string]version{},
	}
	initial := true
	events, err := server.records.Watch(ctx, metav1.ListOptions{
		SendInitialEvents:    &initial,
		ResourceVersionMatch: metav1.ResourceVersionMatchNotOlderThan,
		AllowWatchBookmarks:  true,
	})
	if err != nil {
		return listing{}, err
	}
	defer events.Stop()
	for event := range events.ResultChan() {
		if event.Type == watch.Error {
			return listing{}, apierrors.FromObject(event.Object)
		}
		object := event.Object.(*unstructured.Unstructured)
		version, err := versionOf(object)
		if err != nil {
			return listing{}, err
		}
		if event.Type == watch.Bookmark {
			if object.GetAnnotations()[metav1.InitialEventsAnnotationKey] == "true" {
				result.revision = version.revision
				return result, nil
			}
			continue
		}
		// The API server may continue with changes before it says that the list is complete.
		result.objects[object.GetName()] = version
		if event.Type == watch.Deleted {
			delete(result.objects, object.GetName())
		}
	}
	return listing{}, fmt.Errorf("the watch ended before the list was complete")
}
