package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage"
)

const (
	namespace       = "default"
	payloadBytesMax = 1 << 20
)

type objectType struct {
	plural       string
	newObject    func() runtime.Object
	newList      func() runtime.Object
	payloadBytes int
}

var leaseType = objectType{
	plural:       "leases",
	newObject:    func() runtime.Object { return &coordinationv1.Lease{} },
	newList:      func() runtime.Object { return &coordinationv1.LeaseList{} },
	payloadBytes: 400,
}

var configMapType = objectType{
	plural:       "configmaps",
	newObject:    func() runtime.Object { return &corev1.ConfigMap{} },
	newList:      func() runtime.Object { return &corev1.ConfigMapList{} },
	payloadBytes: 2000,
}

func podType(bytes int) objectType {
	return objectType{
		plural:       "pods",
		newObject:    func() runtime.Object { return &corev1.Pod{} },
		newList:      func() runtime.Object { return &corev1.PodList{} },
		payloadBytes: bytes,
	}
}

// randomBytes is much longer than the window of a compressor, so payloads that are cut from it do not compress.
var randomBytes = sync.OnceValue(func() string {
	bytes := make([]byte, 16*payloadBytesMax)
	must(rand.NewChaCha8([32]byte{}).Read(bytes))
	return string(bytes)
})

// A kind is a set of numbered objects below one prefix.
type kind struct {
	objectType
	resource string
	servers  []apiServer
	watches  []*watchLog
	writes   writeLog
}

func (k *kind) prefix() string {
	return "/" + k.resource
}

func (k *kind) key(number int) string {
	return fmt.Sprintf("%s/%s/%s", k.prefix(), namespace, objectName(number))
}

func objectName(number int) string {
	return "object-" + strconv.Itoa(number)
}

// modify replaces the payload. The nonce ensures a change, without which the store would skip the write.
func (k *kind) modify(object runtime.Object) {
	start := rand.N(len(randomBytes()) - k.payloadBytes)
	object.(metav1.Object).SetAnnotations(map[string]string{
		"nonce":   strconv.FormatUint(rand.Uint64(), 16),
		"payload": randomBytes()[start : start+k.payloadBytes],
	})
}

// An apiServer makes the calls of one API server for one kind.
type apiServer struct {
	*kind
	store storage.Interface
}

// get reads an object at the given revision or later. With "", the read is linearizable.
func (s apiServer) get(ctx context.Context, number int, revision string) error {
	return s.store.Get(ctx, s.key(number), storage.GetOptions{ResourceVersion: revision}, s.newObject())
}

func (s apiServer) list(ctx context.Context) error {
	options := storage.ListOptions{Predicate: storage.Everything, Recursive: true}
	return s.store.GetList(ctx, s.prefix(), options, s.newList())
}

func (s apiServer) create(ctx context.Context, number int) error {
	object := s.newObject()
	object.(metav1.Object).SetNamespace(namespace)
	object.(metav1.Object).SetName(objectName(number))
	s.modify(object)

	stored := s.newObject()
	return s.writes.record(stored, s.store.Create(ctx, s.key(number), object, stored, 0))
}

// A hook runs before each attempt of a write, after the API server has read the object.
type hook func() error

func noHook() error {
	return nil
}

// update modifies an object, and returns the revision of the write.
func (s apiServer) update(ctx context.Context, number int, beforeAttempt hook) (string, error) {
	attempt := storage.SimpleUpdate(func(object runtime.Object) (runtime.Object, error) {
		s.modify(object)
		return object, beforeAttempt()
	})

	stored := s.newObject()
	err := s.store.GuaranteedUpdate(ctx, s.key(number), stored, false, nil, attempt, nil)
	return stored.(metav1.Object).GetResourceVersion(), s.writes.record(stored, err)
}

func (s apiServer) delete(ctx context.Context, number int, beforeAttempt hook) error {
	validate := func(context.Context, runtime.Object) error { return beforeAttempt() }

	deleted := s.newObject()
	err := s.store.Delete(ctx, s.key(number), deleted, nil, validate, nil, storage.DeleteOptions{})
	return s.writes.record(deleted, err)
}
