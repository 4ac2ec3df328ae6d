package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// compact compacts the store while a client is between two pages of a list. The API server must then tell the client to
// list again, and give it a token for the rest of the list at a newer revision.
func (load *load) compact(ctx context.Context, endpoints []string) error {
	var first listing
	var token string
	err := eventually(ctx, func() error {
		page, err := load.direct.records.List(ctx, metav1.ListOptions{Limit: pageSize})
		if err != nil {
			return err
		}
		first, token = listing{objects: map[string]version{}}, page.GetContinue()
		return first.addPage(page)
	})
	if err != nil {
		return err
	}
	revision, err := load.revisionSeenByAll(ctx, first.revision)
	if err != nil {
		return err
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		return err
	}
	defer client.Close()
	err = eventually(ctx, func() error {
		_, err := client.Compact(ctx, int64(revision), clientv3.WithCompactPhysical())
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil // An attempt that seemed to fail.
		}
		return err
	})
	if err != nil {
		return err
	}
	return load.continueList(ctx, first, token)
}

// revisionSeenByAll waits until the watches that must not be interrupted have seen changes after the given revision, and
// returns a revision up to which none of them needs the past.
func (load *load) revisionSeenByAll(ctx context.Context, after uint64) (uint64, error) {
	var seen uint64
	err := eventually(ctx, func() error {
		seen = load.events.seen.Load()
		for _, watcher := range load.watchers {
			if !watcher.mayListAgain {
				seen = min(seen, watcher.seen.Load())
			}
		}
		// A watch that starts at the compacted revision itself is still possible.
		if seen <= after+1 {
			return fmt.Errorf("the watches have seen revision %d; waiting for one after %d", seen, after+1)
		}
		return nil
	})
	return seen, err
}

// continueList asks for the page after the first one, whose revision is compacted, and for a watch from that revision.
func (load *load) continueList(ctx context.Context, first listing, token string) error {
	newerThan := load.record.known.Load()
	var expired apierrors.APIStatus
	err := eventually(ctx, func() error {
		_, err := load.direct.records.List(ctx, metav1.ListOptions{Limit: pageSize, Continue: token})
		if err == nil {
			fail(fmt.Errorf("revision %d is compacted, but the list continued", first.revision))
		}
		if !apierrors.IsResourceExpired(err) || !errors.As(err, &expired) {
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	rest := listing{
		how:       "the rest of a list after a compaction",
		newerThan: newerThan,
		after:     slices.Max(slices.Collect(maps.Keys(first.objects))),
		objects:   map[string]version{},
	}
	err = eventually(ctx, func() error {
		page, err := load.direct.records.List(ctx, metav1.ListOptions{Continue: expired.Status().Continue})
		if err != nil {
			return err
		}
		return rest.addPage(page)
	})
	if err != nil {
		return err
	}
	load.record.addListing(rest)
	return eventually(ctx, func() error {
		past := &watcher{name: "a watch from the past", server: load.direct}
		past.history = &history{to: first.revision}
		_, err := past.watch(ctx)
		if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
			return nil
		}
		return fmt.Errorf("a watch from the compacted revision %d: %w", first.revision, err)
	})
}
