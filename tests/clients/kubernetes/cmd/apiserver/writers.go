package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
)

const (
	// objectsPerWriter is how many objects each writer creates, changes and deletes.
	objectsPerWriter = 20
	// payloadMax is the size of the largest value. Streamed lists then need several messages.
	payloadMax = 8192
)

// writer is the only one that changes its objects.
type writer struct {
	number int
	server *apiServer
	record *record
	random *rand.Rand
	// objects are the versions that the writer knows.
	objects [objectsPerWriter]version
	// lastStep is the last step used for any object.
	lastStep int64
	// latencies are those of successful requests.
	latencies []time.Duration
}

func newWriter(number int, server *apiServer, record *record, seed uint64) *writer {
	return &writer{number: number, server: server, record: record, random: rand.New(rand.NewPCG(seed, uint64(number)))}
}

// run sends requests until stop is closed, or until it has sent this number, if it is not 0. It finishes those that it has begun:
// otherwise their results would be unknown.
func (writer *writer) run(ctx context.Context, stop <-chan struct{}, requests int) error {
	for count := 0; requests == 0 || count < requests; count++ {
		select {
		case <-stop:
			return nil
		default:
		}
		if err := writer.step(ctx, writer.random.IntN(objectsPerWriter)); err != nil {
			return err
		}
	}
	return nil
}

// step sends one request. If a write fails, it reads the object, because the result is unknown.
func (writer *writer) step(ctx context.Context, place int) error {
	object := &writer.objects[place]
	name := fmt.Sprintf("writer-%d-%02d", writer.number, place)
	write := write{newerThan: writer.record.known.Load()}
	writer.lastStep++
	began := time.Now()
	var err error
	switch choice := writer.random.IntN(10); {
	case object.revision == 0:
		write.change = change{watch.Added, name, writer.lastStep, 0}
		write.revision, err = writer.create(ctx, write.change)
	case choice == 0:
		return writer.conflict(ctx, name, object)
	case choice == 1:
		return writer.read(ctx, name, object)
	case choice < 4:
		write.change = change{watch.Deleted, name, object.step, 0}
		err = writer.delete(ctx, name, object)
	default:
		write.change = change{watch.Modified, name, writer.lastStep, 0}
		write.revision, err = writer.patch(ctx, write.change)
	}
	if err != nil {
		writer.record.addWrite(write)
		return writer.read(ctx, name, object)
	}
	writer.latencies = append(writer.latencies, time.Since(began))
	write.acknowledged = true
	*object = version{write.revision, write.step}
	writer.record.addWrite(write)
	return nil
}

func (writer *writer) create(ctx context.Context, change change) (uint64, error) {
	created, err := writer.server.records.Create(ctx, writer.object(change), metav1.CreateOptions{})
	if err != nil {
		return 0, err
	}
	return revisionOf(created.GetResourceVersion())
}

func (writer *writer) patch(ctx context.Context, change change) (uint64, error) {
	patch, err := json.Marshal(map[string]any{"spec": writer.spec(change.step)})
	if err != nil {
		return 0, err
	}
	patched, err := writer.server.records.Patch(ctx, change.object, types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		return 0, err
	}
	return revisionOf(patched.GetResourceVersion())
}

// delete deletes an object if it still has the version that the writer knows.
func (writer *writer) delete(ctx context.Context, name string, object *version) error {
	revision := strconv.FormatUint(object.revision, 10)
	conditions := metav1.Preconditions{ResourceVersion: &revision}
	return writer.server.records.Delete(ctx, name, metav1.DeleteOptions{Preconditions: &conditions})
}

// conflict replaces an object on the condition that it has a version that it never had, which must be refused.
func (writer *writer) conflict(ctx context.Context, name string, object *version) error {
	wrong := writer.object(change{watch.Modified, name, writer.lastStep, 0})
	wrong.SetResourceVersion(strconv.FormatUint(object.revision-1, 10))
	if _, err := writer.server.records.Update(ctx, wrong, metav1.UpdateOptions{}); err == nil {
		return fmt.Errorf("an update of %s at revision %d succeeded at %d", name, object.revision-1, object.revision)
	}
	return nil
}

// read learns the current version of an object, and records it.
func (writer *writer) read(ctx context.Context, name string, object *version) error {
	return eventually(ctx, func() error {
		newerThan := writer.record.known.Load()
		current, err := writer.server.records.Get(ctx, name, metav1.GetOptions{})
		found := version{}
		if err == nil {
			found, err = versionOf(current)
		}
		if err != nil && !apierrors.IsNotFound(err) {
			return err
		}
		writer.record.addReading(reading{name, found, newerThan})
		*object = found
		return nil
	})
}

func (writer *writer) object(change change) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": resource.GroupVersion().String(),
		"kind":       "Record",
		"metadata":   map[string]any{"name": change.object},
		"spec":       writer.spec(change.step),
	}}
}

func (writer *writer) spec(step int64) map[string]any {
	return map[string]any{"step": step, "payload": strings.Repeat("x", writer.random.IntN(payloadMax))}
}

func versionOf(object *unstructured.Unstructured) (version, error) {
	revision, err := revisionOf(object.GetResourceVersion())
	if err != nil {
		return version{}, err
	}
	step, _, err := unstructured.NestedInt64(object.Object, "spec", "step")
	return version{revision, step}, err
}

func revisionOf(resourceVersion string) (uint64, error) {
	return strconv.ParseUint(resourceVersion, 10, 64)
}
