package deploy

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// mirror follows a collection of Kubernetes objects with a watch, which costs the apiserver far less than polling.
type mirror[T metav1.Object] struct {
	mu    sync.Mutex
	items []T // guarded by mu; replaced, never changed
}

func startMirror[T metav1.Object](api *controlPlane, path string) *mirror[T] {
	m, ctx := &mirror[T]{}, api.t.Context()
	var wg sync.WaitGroup
	wg.Go(func() {
		for err := m.follow(ctx, api, path); sleep(ctx, pollInterval); err = m.follow(ctx, api, path) {
			api.t.Logf("restarting the watch of %s: %v", path, err)
		}
	})
	api.t.Cleanup(wg.Wait)
	return m
}

// follow returns when the watch ends.
func (m *mirror[T]) follow(ctx context.Context, api *controlPlane, path string) error {
	var list struct {
		Metadata metav1.ListMeta
		Items    []T
	}
	if err := api.get(path, &list); err != nil {
		return err
	}
	m.set(list.Items)
	body, err := api.open(ctx, http.MethodGet, path+"?watch=true&resourceVersion="+list.Metadata.ResourceVersion, nil)
	if err != nil {
		return err
	}
	defer body.Close()
	for events := json.NewDecoder(body); ; {
		var event struct {
			Type   string
			Object T
		}
		if err := events.Decode(&event); err != nil {
			return err
		}
		items := slices.DeleteFunc(slices.Clone(m.list()), func(item T) bool { return item.GetUID() == event.Object.GetUID() })
		if event.Type == "ADDED" || event.Type == "MODIFIED" {
			items = append(items, event.Object)
		}
		m.set(items)
	}
}

func (m *mirror[T]) set(items []T) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.items = items
}

func (m *mirror[T]) list() []T {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.items
}
