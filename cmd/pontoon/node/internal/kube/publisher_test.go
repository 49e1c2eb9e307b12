package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fake is the catalog and the Kubernetes API. Node i runs in the pod p-i.
type fake struct {
	*Publisher
	t *testing.T

	nodes      []placement.NodeInfo
	voters     []ids.NodeID // of the only range
	noQuorum   error
	afterNodes func() // runs once, after the next read of the nodes

	latency time.Duration
	mu      sync.Mutex         // serializes requests
	stored  map[string]*object // one of each resource
	pods    map[string]string  // their statuses
	failure int                // the status of all responses
	patches int
}

func urlOf(i int) []string { return []string{fmt.Sprintf("http://p-%d.p-peers.ns.svc:2380", i)} }

// withFake runs a test in virtual time, with four published members and a node outside Kubernetes.
func withFake(t *testing.T, test func(*fake)) {
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		f := &fake{
			t: t, voters: []ids.NodeID{0, 1, 2}, pods: map[string]string{"p-4": "{}"},
			stored: map[string]*object{services.name: {Metadata: metadata{Name: "p-peers"}}, statefulSets.name: {}, budgets.name: {}},
		}
		f.Publisher = &Publisher{API: &API{"https://api", "ns", token, &http.Client{Transport: f}}, Name: "p", Catalog: f}
		for i := range 4 {
			f.nodes = append(f.nodes, placement.NodeInfo{ID: ids.NodeID(i), PeerURLs: urlOf(i)})
		}
		f.nodes = append(f.nodes, placement.NodeInfo{ID: 9, PeerURLs: []string{"http://p-9.p-peers.ns2.svc:2380"}})
		f.expect("p-0,p-1,p-2,p-3", 3)
		test(f)
	})
}

func (f *fake) CurrentNodes(context.Context) ([]placement.NodeInfo, error) {
	if after := f.afterNodes; after != nil {
		f.afterNodes = nil
		defer after()
	}
	return f.nodes, f.noQuorum
}

func (f *fake) CurrentDirectory(context.Context) ([]*ids.Descriptor, error) {
	d := &ids.Descriptor{}
	for _, n := range f.voters {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: n})
	}
	return []*ids.Descriptor{d}, nil
}

func (f *fake) RoundTrip(req *http.Request) (_ *http.Response, err error) {
	if !clock.Sleep(req.Context(), f.latency) {
		return nil, req.Context().Err()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	_, path, _ := strings.Cut(req.URL.Path, "/namespaces/ns/")
	kind, name, _ := strings.Cut(path, "/")
	w, o := httptest.NewRecorder(), f.stored[kind]
	switch {
	case f.failure != 0:
		w.WriteHeader(f.failure)
	case kind == pods.name && f.pods[name] == "":
		w.WriteHeader(http.StatusNotFound)
	case kind == pods.name:
		fmt.Fprintf(w, `{"metadata": {"name": %q}, "status": %s}`, name, f.pods[name])
	case req.Method == http.MethodGet:
		err = json.NewEncoder(w).Encode(map[string]any{"items": []*object{o}})
	default:
		patched := object{Spec: o.Spec, Metadata: metadata{Name: o.Metadata.Name, Annotations: maps.Clone(o.Metadata.Annotations)}}
		err = json.NewDecoder(req.Body).Decode(&patched)
		if v := patched.Metadata.ResourceVersion; v != "" && v != o.Metadata.ResourceVersion {
			w.WriteHeader(http.StatusConflict)
			break
		}
		f.patches++
		patched.Metadata.ResourceVersion = fmt.Sprint(f.patches)
		*o = patched
		fmt.Fprint(w, "{}")
	}
	return w.Result(), err
}

// expect publishes, and checks all objects.
func (f *fake) expect(members string, minAvailable float64) {
	f.t.Helper()
	if _, err := f.publish(f.t.Context(), ""); !errors.Is(err, f.noQuorum) {
		f.t.Fatalf("got %v, want %v", err, f.noQuorum)
	}
	for kind, o := range f.stored {
		if got := o.Metadata.Annotations[membersKey]; got != members {
			f.t.Fatalf("%s: got %q, want %q", kind, got, members)
		}
	}
	if got := f.stored[budgets.name].Spec.MinAvailable; got != minAvailable {
		f.t.Fatalf("minAvailable is %v, want %v", got, minAvailable)
	}
}

func (f *fake) remove(i int) { f.nodes[i].State = pontoonpb.NodeState_NODE_GONE }

func (f *fake) announce(i int, wantOK bool) {
	f.t.Helper()
	if err := f.Announce(f.t.Context(), urlOf(i)); (err == nil) != wantOK {
		f.t.Fatalf("announcing p-%d: %v", i, err)
	}
}

func TestJoiningPodIsListed(t *testing.T) {
	withFake(t, func(f *fake) {
		f.announce(4, true)
		f.expect("p-0,p-1,p-2,p-3,p-4", 4)
		time.Sleep(joiningFor) // it never joins
		f.expect("p-0,p-1,p-2,p-3", 3)

		f.announce(5, false) // it has no pod
		f.failure = http.StatusServiceUnavailable
		f.announce(4, false)
		f.failure = http.StatusForbidden
		f.announce(4, true)
	})
}

// TestJoinsWithSlowAPI: many pods join at once, although no attempt has the time to patch all objects.
func TestJoinsWithSlowAPI(t *testing.T) {
	withFake(t, func(f *fake) {
		const first, count = 10, 10
		for i := range count {
			f.pods[fmt.Sprint("p-", first+i)] = "{}"
		}
		f.latency = 900 * time.Millisecond
		var wg sync.WaitGroup
		for i := range count {
			wg.Go(func() {
				for range 12 {
					ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Second)
					err := f.Announce(ctx, urlOf(first+i))
					if cancel(); err == nil {
						return
					}
				}
				f.t.Errorf("p-%d cannot join", first+i)
			})
		}
		wg.Wait()
	})
}

func TestSlowPublisherKeepsNewerList(t *testing.T) {
	withFake(t, func(f *fake) {
		f.remove(3)
		f.afterNodes = func() { f.announce(4, true) }
		f.expect("p-0,p-1,p-2,p-4", 3)
	})
}

func TestListNeedsQuorum(t *testing.T) {
	withFake(t, func(f *fake) {
		f.nodes, f.noQuorum = f.nodes[:3], errors.New("no quorum") // an outdated copy
		f.expect("p-0,p-1,p-2,p-3", 3)
	})
}

func TestRemovedPodIsListedWhileReady(t *testing.T) {
	withFake(t, func(f *fake) {
		f.remove(3)
		f.voters = f.voters[:2] // as a rule may ask
		const exited = `"containerStatuses": [{"lastState": {"terminated": {"exitCode": 4}}}]`
		f.pods["p-3"] = `{"conditions": [{"type": "Ready", "status": "True"}], ` + exited + "}"
		f.expect("p-0,p-1,p-2,p-3", 3)
		f.pods["p-3"] = "{" + exited + "}"
		f.expect("p-0,p-1,p-2", 2)
	})
}

func TestLostPodIsListedUntilReplaced(t *testing.T) {
	withFake(t, func(f *fake) {
		f.remove(2)
		f.expect("p-0,p-1,p-2,p-3", 3)
		f.voters = []ids.NodeID{0, 1}
		f.expect("p-0,p-1,p-2,p-3", 3)
		f.voters = []ids.NodeID{0, 1, 3}
		f.expect("p-0,p-1,p-3", 2)
	})
}

func TestIdleClusterPatchesNothing(t *testing.T) {
	withFake(t, func(f *fake) {
		f.stored[statefulSets.name] = &object{} // a new pool
		before := f.patches
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
		defer cancel()
		f.Run(ctx, func() bool { return true }, func(err error) { f.t.Error(err) })
		if n := f.patches - before; n != 1 {
			f.t.Errorf("got %d patches, want 1", n)
		}
	})
}
