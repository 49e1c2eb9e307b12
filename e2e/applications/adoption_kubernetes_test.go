package applications

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	configMapsPath = "/api/v1/namespaces/default/configmaps"
	eventsPath     = "/api/v1/namespaces/default/events"
)

type namedObject struct {
	Metadata struct{ Name, ResourceVersion string }
	Code     int // of a Status
}

// names lists a resource.
func (a api) names(ctx context.Context, path string) (names map[string]bool, version string, err error) {
	var list struct {
		namedObject
		Items []namedObject
	}
	err, names = a.get(ctx, path, &list), map[string]bool{}
	for _, o := range list.Items {
		names[o.Metadata.Name] = true
	}
	return names, list.Metadata.ResourceVersion, err
}

// informer caches the names of ConfigMaps. It lists again only if the server says that its version has expired.
type informer struct {
	mu      sync.Mutex
	names   map[string]bool
	version string
}

func (in *informer) watch(ctx context.Context, a api) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.version == "" {
		names, version, err := a.names(ctx, configMapsPath)
		if err != nil {
			return err
		}
		in.names, in.version = names, version
	}
	body, err := a.open(ctx, http.MethodGet, configMapsPath+"?watch=1&timeoutSeconds=2&resourceVersion="+in.version, "")
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	for events := json.NewDecoder(body); ; {
		var e struct {
			Type   string
			Object namedObject
		}
		switch err := events.Decode(&e); {
		case err == io.EOF:
			return nil
		case err != nil || e.Type == "ERROR":
			if e.Object.Code == http.StatusGone {
				in.version = ""
			}
			return cmp.Or(err, fmt.Errorf("the watch ends with status %d", e.Object.Code))
		case e.Type == "DELETED":
			delete(in.names, e.Object.Metadata.Name)
		default:
			in.names[e.Object.Metadata.Name] = true
		}
		in.version = e.Object.Metadata.ResourceVersion
	}
}

func (in *informer) converged(ctx context.Context, a api) error {
	want, _, err := a.names(ctx, configMapsPath)
	in.mu.Lock()
	defer in.mu.Unlock()
	if err == nil && !maps.Equal(in.names, want) {
		err = fmt.Errorf("it has %d objects, and the server %d", len(in.names), len(want))
	}
	return err
}

func (a api) createConfigMap(ctx context.Context, name string) error {
	return a.send(ctx, http.MethodPost, configMapsPath, fmt.Sprintf(`{"metadata": {"name": %q}}`, name))
}

// startNeighbor runs an apiserver whose requests and watches must not fail until it is checked.
func startNeighbor(s *store) (check func()) {
	a, _ := s.apiserver("neighbor", s.freeAddress(), "--etcd-servers="+s.addresses(), "--etcd-prefix=/green")
	s.await("the default namespace", time.Minute, a.serves("/api/v1/namespaces/default"))
	report := func(err error) {
		if err != nil {
			s.t.Errorf("the neighbor: %v", err)
		}
	}
	var in informer
	s.repeat(time.Millisecond, func(ctx context.Context, _ int) { report(in.watch(ctx, a)) })
	stop := s.repeat(100*time.Millisecond, func(ctx context.Context, i int) {
		report(cmp.Or(a.createConfigMap(ctx, fmt.Sprint("c", i)), a.serves(configMapsPath+"?limit=5")(ctx)))
	})
	return func() {
		stop()
		s.await("the neighbor's informer", time.Minute, func(ctx context.Context) error { return in.converged(ctx, a) })
	}
}

// TestAdoptKubernetes moves an apiserver with a separate etcd for its Events into a cluster that serves another one.
func TestAdoptKubernetes(t *testing.T) {
	needReleases(t)
	s := startStore(t, "/blue/e", "/blue/f", "/green", "p")
	objects, events := s.another("objects", "3.7", 1), s.another("events", "3.5", 1)
	objects.start()
	events.start()
	objects.fill("/registry/filler/", *adoptedKeys)
	checkNeighbor, address := startNeighbor(s), s.freeAddress()
	a, old := s.apiserver("before", address, "--etcd-servers="+objects.addresses(), "--etcd-servers-overrides=/events#"+events.addresses())

	var in informer
	s.repeat(100*time.Millisecond, func(ctx context.Context, _ int) { _ = in.watch(ctx, a) })
	exists, lastEvent := map[string]bool{}, "" // as acknowledged
	stop := s.repeat(20*time.Millisecond, func(ctx context.Context, i int) {
		name, earlier := fmt.Sprint("c", i), fmt.Sprint("c", i/3)
		if a.createConfigMap(ctx, name) == nil {
			exists[name] = true
		}
		if i%3 == 0 && a.send(ctx, http.MethodDelete, configMapsPath+"/"+earlier, "") == nil {
			exists[earlier] = false
		}
		const event = `{"metadata": {"name": %q}, "involvedObject": {"namespace": "default"}}`
		if a.send(ctx, http.MethodPost, eventsPath, fmt.Sprintf(event, name)) == nil {
			lastEvent = name
		}
	})
	first := s.adopt("blue", objects, "--prefix=/registry/", "--exclude=/registry/events/", "--as=/blue/")
	s.awaitIdentical("blue-events", s.adopt("blue-events", events, "--prefix=/registry/events/", "--as=/blue/events/"))
	s.awaitIdentical("blue", first)
	time.Sleep(5 * time.Second) // --keep-history
	if took := s.cut("blue", "blue-events", "--stop-source"); took == 0 || took >= 2*time.Second {
		t.Errorf("the cut took %v, expected under 2 s", took)
	}
	time.Sleep(time.Second) // writes that the sources still accepted would be missing below
	stop()
	old.kill()
	s.apiserver("after", address, "--etcd-servers="+s.addresses(), "--etcd-prefix=/blue")

	must(t, a.serves(eventsPath+"/"+lastEvent)(t.Context()))
	names, _, err := a.names(t.Context(), configMapsPath)
	must(t, err)
	maps.DeleteFunc(exists, func(_ string, exists bool) bool { return !exists })
	checkEqual(t, slices.Sorted(maps.Keys(names)), slices.Sorted(maps.Keys(exists)))
	filler, err := s.client.Get(t.Context(), "/blue/filler/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if must(t, err); filler.Count != int64(*adoptedKeys) || lastEvent == "" {
		t.Errorf("there are %d filler keys, and the last Event is %q", filler.Count, lastEvent)
	}
	must(t, a.createConfigMap(t.Context(), "after"))
	s.await("the informer", time.Minute, func(ctx context.Context) error { return in.converged(ctx, a) })
	s.await("the Events to expire", 2*time.Minute, func(ctx context.Context) error {
		left, _, err := a.names(ctx, eventsPath)
		if len(left) > 0 {
			return fmt.Errorf("%d are left", len(left))
		}
		return err
	})
	checkNeighbor()
}
