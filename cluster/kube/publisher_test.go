package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fake is the catalog and the Kubernetes API. Node i runs in the pod p-i.
type fake struct {
	*Publisher
	t *testing.T

	nodes      []placement.NodeInfo
	voters     []ids.NodeID // of the only range
	settings   sync.Map
	noQuorum   error
	afterNodes func() // runs once, after the next read of the nodes

	latency           time.Duration
	mu                sync.Mutex // serializes requests
	stored            map[string]*service
	pods              map[string]string // their statuses
	failure           int               // the status of all responses
	retryAfter        string
	requests, patches int
}

func urlOf(i int) []string { return []string{fmt.Sprintf("http://p-%d.p-peers.ns.svc:2380", i)} }

// withFake is withUnpublished after the first publication.
func withFake(t *testing.T, test func(*fake)) {
	withUnpublished(t, func(f *fake) {
		f.expect("p-0,p-1,p-2,p-3")
		test(f)
	})
}

// withUnpublished runs a test in virtual time, with four members and a node outside Kubernetes.
func withUnpublished(t *testing.T, test func(*fake)) {
	dir := t.TempDir()
	mount(t, dir, "", nil)
	synctest.Test(t, func(t *testing.T) {
		f := &fake{t: t, voters: []ids.NodeID{0, 1, 2}, pods: map[string]string{"p-4": "{}"}, stored: map[string]*service{}}
		for _, name := range []string{"p-peers", "p-members"} {
			f.stored[name] = &service{metadata{Name: name, Labels: map[string]string{membersKey: "published"}}}
		}
		f.Publisher = NewPublisher(&API{"api", "443", "ns", dir, f}, "p", f)
		for i := range 4 {
			f.nodes = append(f.nodes, placement.NodeInfo{ID: ids.NodeID(i), PeerURLs: urlOf(i)})
		}
		f.nodes = append(f.nodes, placement.NodeInfo{ID: 9, PeerURLs: []string{"http://p-9.p-peers.ns2.svc:2380"}})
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

func (f *fake) SettingsUnder(prefixes ...string) func(context.Context) (map[string][]byte, error) {
	return func(context.Context) (map[string][]byte, error) {
		all := map[string][]byte{}
		for name, value := range f.settings.Range {
			if strings.HasPrefix(name.(string), prefixes[0]) {
				all[name.(string)] = value.([]byte)
			}
		}
		return all, nil
	}
}

func (f *fake) PutSetting(_ context.Context, name string, value []byte) error {
	f.settings.Store(name, value)
	return nil
}

func (f *fake) RoundTrip(req *http.Request) (_ *http.Response, err error) {
	if !clock.Sleep(req.Context(), f.latency) {
		return nil, req.Context().Err()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	_, path, _ := strings.Cut(req.URL.Path, "/namespaces/ns/")
	kind, name, _ := strings.Cut(path, "/")
	w, o := httptest.NewRecorder(), f.stored[name]
	f.requests++
	switch {
	case f.failure != 0:
		w.Header().Set("Retry-After", f.retryAfter)
		w.WriteHeader(f.failure)
	case kind == "pods" && f.pods[name] == "":
		w.WriteHeader(http.StatusNotFound)
	case kind == "pods":
		fmt.Fprintf(w, `{"metadata": {"name": %q}, "status": %s}`, name, f.pods[name])
	case req.Method == http.MethodGet:
		err = json.NewEncoder(w).Encode(map[string]any{"items": slices.Collect(maps.Values(f.stored))})
	default:
		if _, recorded := f.settings.Load(setting.KubernetesMembers); !recorded {
			f.t.Error("a patch precedes the record in the catalog")
		}
		patched := service{metadata{Name: name, Labels: o.Metadata.Labels, Annotations: maps.Clone(o.Metadata.Annotations)}}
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

// expect publishes, and checks both Services.
func (f *fake) expect(members string) {
	f.t.Helper()
	if err := f.publish(f.t.Context(), ""); !errors.Is(err, f.noQuorum) {
		f.t.Fatalf("got %v, want %v", err, f.noQuorum)
	}
	for kind, o := range f.stored {
		if got := o.Metadata.Annotations[membersKey]; got != members {
			f.t.Fatalf("%s: got %q, want %q", kind, got, members)
		}
	}
}

func (f *fake) remove(i int) { f.nodes[i].State = pontoonpb.NodeState_NODE_GONE }

func (f *fake) announce(i int, wantOK bool) {
	f.t.Helper()
	if err := f.Announce(f.t.Context(), urlOf(i), false); (err == nil) != wantOK {
		f.t.Fatalf("announcing p-%d: %v", i, err)
	}
}

// TestPublishedPeers: after an uninstall, only the kept Service has the list.
func TestPublishedPeers(t *testing.T) {
	withFake(t, func(f *fake) {
		peers := &f.stored["p-peers"].Metadata
		peers.Annotations = nil
		if got, err := f.api.PublishedPeers(f.t.Context(), "p"); err != nil || len(got) != 4 || "http://"+got[3] != urlOf(3)[0] {
			f.t.Errorf("got %q, %v", got, err)
		}
		peers.Labels = nil
		if got, err := f.api.PublishedPeers(f.t.Context(), "p"); err != nil || got != nil {
			f.t.Errorf("a list that is no longer maintained: got %q, %v", got, err)
		}
	})
}

func TestJoiningPodIsListed(t *testing.T) {
	withFake(t, func(f *fake) {
		f.announce(4, true)
		f.expect("p-0,p-1,p-2,p-3,p-4")
		time.Sleep(joiningFor) // it never joins
		f.expect("p-0,p-1,p-2,p-3")

		f.announce(5, false) // it has no pod
	})
}

// TestJoinsWithSlowAPI: many pods join at once, although no attempt has the time to patch both Services.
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
					err := f.Announce(ctx, urlOf(first+i), false)
					if cancel(); err == nil {
						return
					}
					time.Sleep(500 * time.Millisecond)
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
		f.expect("p-0,p-1,p-2,p-4")
	})
}

func TestListNeedsQuorum(t *testing.T) {
	withFake(t, func(f *fake) {
		f.nodes, f.noQuorum = f.nodes[:3], errors.New("no quorum") // an outdated copy
		f.expect("p-0,p-1,p-2,p-3")
	})
}

func TestRemovedPodIsListedWhileReady(t *testing.T) {
	withFake(t, func(f *fake) {
		f.remove(3)
		f.voters = f.voters[:2] // as a rule may ask
		const exited = `"containerStatuses": [{"lastState": {"terminated": {"exitCode": 4}}}]`
		f.pods["p-3"] = `{"conditions": [{"type": "Ready", "status": "True"}], ` + exited + "}"
		f.expect("p-0,p-1,p-2,p-3")
		f.pods["p-3"] = "{" + exited + "}"
		f.expect("p-0,p-1,p-2")
	})
}

func TestLostPodIsListedUntilReplaced(t *testing.T) {
	withFake(t, func(f *fake) {
		f.remove(2)
		f.expect("p-0,p-1,p-2,p-3")
		f.voters = []ids.NodeID{0, 1}
		f.expect("p-0,p-1,p-2,p-3")
		f.voters = []ids.NodeID{0, 1, 3}
		f.expect("p-0,p-1,p-3")
	})
}

// run returns the number of requests of a node that runs for d.
func (f *fake) run(d time.Duration, leads bool) int {
	before := f.requests
	ctx, cancel := context.WithTimeout(f.t.Context(), d)
	defer cancel()
	f.Run(ctx, func() bool { return leads })
	return f.requests - before
}

func (f *fake) listed() string { return f.stored["p-peers"].Metadata.Annotations[membersKey] }

func TestIdleClusterIsQuiet(t *testing.T) {
	withFake(t, func(f *fake) {
		before := f.patches
		if leader, follower := f.run(time.Hour, true), f.run(time.Hour, false); leader > 121 || follower > 16 || f.patches > before {
			f.t.Errorf("the leader has sent %d requests and a follower %d, with %d patches", leader, follower, f.patches-before)
		}
		f.run(time.Second, true)
		f.remove(3)
		if f.run(time.Second, true); f.listed() != "p-0,p-1,p-2" {
			f.t.Errorf("got %s just after a removal", f.listed())
		}
		f.remove(2) // nothing replaces its replica
		if n := f.run(time.Hour, true); n > 300 {
			f.t.Errorf("got %d requests with a lost node", n)
		}
	})
}

// TestJoinsWaitOncePublished: every failure is reported, but holds up joins only if a list may exist.
func TestJoinsWaitOncePublished(t *testing.T) {
	for name, fail := range map[string]func(*fake){
		"no Role":    func(f *fake) { f.failure = http.StatusForbidden },
		"no server":  func(f *fake) { f.failure = http.StatusServiceUnavailable },
		"no egress":  func(f *fake) { f.latency = time.Hour },
		"no account": func(f *fake) { f.api.namespace = "" },
		"no Service": func(f *fake) { delete(f.stored, "p-peers") },
	} {
		for _, history := range []string{"new", "published"} {
			t.Run(name+"/"+history, func(t *testing.T) {
				withUnpublished(t, func(f *fake) {
					if history == "published" {
						f.expect("p-0,p-1,p-2,p-3")
					}
					fail(f)
					if f.run(time.Minute, true); f.Err() == nil {
						f.t.Error("the failure is not reported")
					}
					f.Publisher = NewPublisher(f.api, "p", f) // a restart
					f.announce(4, history == "new")
					if err := errors.Join(f.Announce(f.t.Context(), urlOf(4), true), f.Err()); err != nil {
						f.t.Errorf("after the chart has disabled publishing: %v", err)
					}
				})
			})
		}
	}
}

func TestBackoff(t *testing.T) {
	for header, most := range map[string]int{"": 35, "300": 2, "Sat, 01 Jan 2000 00:10:00 GMT": 1} {
		withFake(t, func(f *fake) {
			f.failure, f.retryAfter, f.requests = http.StatusTooManyRequests, header, 0
			for range 600 {
				f.announce(4, false)
				f.run(time.Second, true)
			}
			if f.requests > most {
				f.t.Errorf("Retry-After %q: got %d requests in ten minutes, want at most %d", header, f.requests, most)
			}
			f.failure = 0
			if f.run(time.Minute, false); f.Err() != nil {
				f.t.Errorf("the warning outlasts the failure: %v", f.Err())
			}
			f.announce(4, true)
		})
	}
}

func TestDisabledListIsDeleted(t *testing.T) {
	withFake(t, func(f *fake) {
		f.stored["p-peers"].Metadata.Labels = nil
		if f.run(time.Second, false); f.listed() != "" {
			f.t.Errorf("a node has stopped, and left the list %s", f.listed())
		}
		f.announce(4, true)
		f.expect("")
	})
}

func TestOutdatedJoinerIsListed(t *testing.T) {
	withFake(t, func(f *fake) {
		if err := f.Announce(f.t.Context(), urlOf(4), true); err != nil {
			f.t.Fatal(err)
		}
		f.expect("p-0,p-1,p-2,p-3,p-4")
	})
}
