package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"k8s.io/client-go/kubernetes/scheme"
)

const (
	eventsPrefix = "/events"
	// eventLife is how long an event is kept, in seconds. It is an hour in a real control plane.
	eventLife = 3
	// writesPerEvent is how many writes succeed between two events.
	writesPerEvent = 10
)

// expiringEvents are Kubernetes events, which the storage deletes by leases.
type expiringEvents struct {
	storage storage.Interface
	mutex   sync.Mutex
	// created has the time at which the creation began, for each event that was created or may have been.
	created map[string]time.Time
	// acknowledged has those that certainly existed.
	acknowledged map[string]bool
	// alive has every event that the watch has delivered, and whether it still exists.
	alive map[string]bool
	// seen is the revision of the last change that the watch delivered.
	seen atomic.Uint64
}

// newExpiringEvents opens the storage as the API server does for its events.
func newExpiringEvents(endpoints []string) (*expiringEvents, error) {
	format, found := runtime.SerializerInfoForMediaType(scheme.Codecs.SupportedMediaTypes(), runtime.ContentTypeProtobuf)
	if !found {
		return nil, fmt.Errorf("no serializer for %s", runtime.ContentTypeProtobuf)
	}
	encoder := scheme.Codecs.EncoderForVersion(format.Serializer, corev1.SchemeGroupVersion)
	codec := runtime.NewCodec(encoder, scheme.Codecs.UniversalDeserializer())
	config := storagebackend.NewDefaultConfig(storagePrefix, codec)
	config.Transport.ServerList = endpoints
	newEvent := func() runtime.Object { return &corev1.Event{} }
	newList := func() runtime.Object { return &corev1.EventList{} }
	resource := config.ForResource(corev1.Resource("events"))
	opened, _, err := factory.Create(*resource, newEvent, newList, nil, eventsPrefix)
	return &expiringEvents{
		storage:      opened,
		created:      map[string]time.Time{},
		acknowledged: map[string]bool{},
		alive:        map[string]bool{},
	}, err
}

// create creates events until stop is closed.
func (events *expiringEvents) create(ctx context.Context, stop <-chan struct{}, record *record) error {
	for number := int64(0); record.pace(ctx, stop, number*writesPerEvent); number++ {
		event := &corev1.Event{
			ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("event-%04d", number), Namespace: metav1.NamespaceDefault},
			Reason:     "Testing",
		}
		events.mutex.Lock()
		events.created[event.Name] = time.Now()
		events.mutex.Unlock()
		err := events.storage.Create(ctx, eventsPrefix+"/default/"+event.Name, event, &corev1.Event{}, eventLife)
		if err != nil {
			count("events that failed")
			continue
		}
		events.mutex.Lock()
		events.acknowledged[event.Name] = true
		events.mutex.Unlock()
	}
	return ctx.Err()
}

// follow watches the events until stop is closed and all that exist have expired.
func (events *expiringEvents) follow(ctx context.Context, stop <-chan struct{}) error {
	for {
		err := events.watch(ctx, stop)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("%d events have not expired: %w", len(events.alive), err)
		case !errors.Is(err, errWatchEnded):
			return err
		}
		count("watches that failed")
		pause(ctx)
	}
}

// errWatchEnded means that a watch must be continued, for example because its member has lost the leader.
var errWatchEnded = errors.New("the watch of events ended")

// watch continues after the last change that was seen.
func (events *expiringEvents) watch(ctx context.Context, stop <-chan struct{}) error {
	options := storage.ListOptions{
		ResourceVersion: strconv.FormatUint(max(events.seen.Load(), 1), 10),
		Recursive:       true,
		Predicate:       storage.Everything,
	}
	changes, err := events.storage.Watch(ctx, eventsPrefix+"/", options)
	if err != nil {
		return fmt.Errorf("%w: %w", errWatchEnded, err)
	}
	defer changes.Stop()
	for {
		select {
		case <-stop:
			stop = nil
		case <-ctx.Done():
			return ctx.Err()
		case change, open := <-changes.ResultChan():
			if !open {
				return errWatchEnded
			}
			if change.Type == watch.Error {
				err := apierrors.FromObject(change.Object)
				if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
					return err
				}
				return fmt.Errorf("%w: %w", errWatchEnded, err)
			}
			if err := events.apply(change); err != nil {
				return err
			}
		}
		if stop == nil && events.allExpired() {
			return nil
		}
	}
}

// apply checks a change: each event is added once, and deleted once, but not before its time.
func (events *expiringEvents) apply(change watch.Event) error {
	event := change.Object.(*corev1.Event)
	revision, err := revisionOf(event.ResourceVersion)
	if err != nil {
		return err
	}
	events.seen.Store(revision)
	_, known := events.alive[event.Name]
	switch {
	case change.Type == watch.Added && !known:
		events.alive[event.Name] = true
	case change.Type == watch.Deleted && events.alive[event.Name]:
		events.alive[event.Name] = false
		count("events that expired")
		if age := events.age(event.Name); age < eventLife*time.Second {
			return fmt.Errorf("%s expired %v after its creation", event.Name, age)
		}
	default:
		return fmt.Errorf("unexpected change of %s: %s", event.Name, change.Type)
	}
	return nil
}

func (events *expiringEvents) age(name string) time.Duration {
	events.mutex.Lock()
	defer events.mutex.Unlock()
	return time.Since(events.created[name])
}

// allExpired tells whether every event that was created has been added and deleted.
func (events *expiringEvents) allExpired() bool {
	events.mutex.Lock()
	defer events.mutex.Unlock()
	for name := range events.acknowledged {
		if isAlive, known := events.alive[name]; isAlive || !known {
			return false
		}
	}
	return true
}
