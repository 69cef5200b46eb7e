package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
)

// drainTimeout is the time for the remaining events after the last write.
const drainTimeout = 30 * time.Second

// A change identifies a write, and its event.
type change struct {
	revision uint64
	name     string
}

func changeOf(object runtime.Object) change {
	meta := object.(metav1.Object)
	return change{revision: must(strconv.ParseUint(meta.GetResourceVersion(), 10, 64)), name: meta.GetName()}
}

// A writeLog has the outcomes of all writes of a kind.
type writeLog struct {
	mutex        sync.Mutex
	acknowledged []change
	// A failed write may have been applied nevertheless.
	failed int
}

// record notes the outcome of a write, and returns its error.
func (l *writeLog) record(stored runtime.Object, err error) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	if err != nil {
		l.failed++
		return err
	}
	l.acknowledged = append(l.acknowledged, changeOf(stored))
	return nil
}

// A watchLog has the events that a client of one watch cache has received.
type watchLog struct {
	mutex    sync.Mutex
	events   []change
	revision uint64
	// err is the reason why the watch has ended for good.
	err error
}

// startWatch records the events after the given revision.
func startWatch(store storage.Interface, prefix string, revision uint64) *watchLog {
	l := &watchLog{revision: revision}
	go func() {
		var err error
		// The cache closes slow watchers. They resume, unless the cache has had to list the objects again.
		for err == nil {
			err = l.follow(store, prefix)
		}

		l.mutex.Lock()
		defer l.mutex.Unlock()
		l.err = err
	}()
	return l
}

func (l *watchLog) follow(store storage.Interface, prefix string) error {
	start := strconv.FormatUint(l.revision, 10)
	options := storage.ListOptions{ResourceVersion: start, Predicate: storage.Everything, Recursive: true}
	watcher, err := store.Watch(context.Background(), prefix, options)
	if err != nil {
		return err
	}
	defer watcher.Stop()

	for event := range watcher.ResultChan() {
		if event.Type == watch.Error {
			return apierrors.FromObject(event.Object)
		}
		if err := l.append(changeOf(event.Object)); err != nil {
			return err
		}
	}
	return nil
}

func (l *watchLog) append(event change) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	if event.revision <= l.revision {
		return fmt.Errorf("revision %d came after %d", event.revision, l.revision)
	}
	l.revision = event.revision
	l.events = append(l.events, event)
	return nil
}

// await returns the events once the watch has reached a revision, or after drainTimeout.
func (l *watchLog) await(revision uint64) ([]change, error) {
	deadline := time.Now().Add(drainTimeout)
	for {
		l.mutex.Lock()
		events := slices.Clip(l.events)
		hasReached := l.revision >= revision
		err := l.err
		l.mutex.Unlock()

		if err != nil || hasReached || time.Now().After(deadline) {
			return events, err
		}
		time.Sleep(time.Millisecond)
	}
}

// verify checks that each acknowledged write has an event of its own, and that failed writes explain all other
// events. It returns the number of events. No write may be in progress.
func (l *watchLog) verify(writes *writeLog) (int, error) {
	var last uint64
	for _, write := range writes.acknowledged {
		last = max(last, write.revision)
	}
	events, err := l.await(last)
	if err != nil {
		return 0, err
	}

	unmatched := make(map[change]bool, len(events))
	for _, event := range events {
		unmatched[event] = true
	}
	for _, write := range writes.acknowledged {
		if !unmatched[write] {
			return 0, fmt.Errorf("the write of %s at revision %d has no event", write.name, write.revision)
		}
		delete(unmatched, write)
	}
	if len(unmatched) > writes.failed {
		return 0, fmt.Errorf("%d events have no acknowledged write, but %d writes failed", len(unmatched), writes.failed)
	}
	return len(events), nil
}
