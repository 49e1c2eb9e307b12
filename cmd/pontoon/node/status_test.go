package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// statusText returns the verdict, the problems and the warnings of a node's status.
func statusText(t *testing.T, n *Node) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	o, err := n.Admin().Overview(ctx, &pontoonpb.OverviewRequest{})
	if err != nil || ctx.Err() != nil {
		t.Fatalf("status: %v, %v", err, ctx.Err())
	}
	text := o.Verdict
	for _, p := range slices.Concat(o.Problems, o.Warnings) {
		text += fmt.Sprintf("\n[%s] %s; %s", p.Kind, p.Text, p.Remedy)
	}
	return text
}

// statusHas waits for the next reports, and checks that the status has each text exactly once.
func (m *machine) statusHas(texts ...string) {
	m.t.Helper()
	time.Sleep(5 * time.Second)
	got := statusText(m.t, m.n)
	for _, text := range texts {
		if strings.Count(got, text) != 1 {
			m.t.Errorf("expected %q once in the status of %s: %s", text, m.cfg.Name, got)
		}
	}
}

// TestOwnProblems: what a node finds reaches every node's status, and its own even without quorum and before it is ready.
func TestOwnProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		ms[0].start()
		ms[0].statusHas("n1 is starting")
		ms[0].stop()
		startAll(ms)
		ms[1].n.problems.Set("a", &pontoonpb.Problem{Kind: problem.ClockSkew.Name, Text: "worn", Remedy: "oil it"})
		ms[2].statusHas("No problems, but 1 warning.", "[clock-skew] n2: worn; oil it")
		ms[1].n.problems.Set("a")
		ms[2].statusHas("All is well.")

		for _, m := range ms[:2] {
			m.n.problems.Set("b", &pontoonpb.Problem{Kind: "b", Text: "refused", Remedy: "replace it", Node: uint64(ms[2].n.ID())})
		}
		ms[2].stop()
		ms[1].statusHas("[b] n3: refused", " (n1: ", "); replace it")
		ms[0].stop()
		ms[1].statusHas("[no-placement-leader]", "[b] n3: refused", "); restart the node")
		ms[1].stop()
		ms[1].start()
		ms[1].n.problems.Set("c", &pontoonpb.Problem{Kind: "c", Text: "waits"})
		ms[1].statusHas("n2 is starting", "[c] n2: waits", "n3 unreachable")
	})
}

// narrowLink loses large responses of the placement leader.
type narrowLink struct {
	PeerTransport
	narrow <-chan struct{}
}

func (l narrowLink) Handle(m transport.Method, h transport.Handler) {
	l.PeerTransport.Handle(m, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		h(from, payload, func(response []byte, err error) {
			select {
			case <-l.narrow:
				if m == transport.MethodPlacement && len(response) > 500 {
					return
				}
			default:
			}
			reply(response, err)
		})
	})
}

// TestStatusOverNarrowLink: a status that is too large for a link does not mean that writes are blocked.
func TestStatusOverNarrowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms, narrow := machines(t, 3), make(chan struct{})
		for _, m := range ms {
			open := m.cfg.Transport
			m.cfg.Transport = func(p TransportParams) (PeerTransport, error) {
				direct, err := open(p)
				return narrowLink{direct, narrow}, err
			}
		}
		startAll(ms)
		time.Sleep(5 * time.Second)
		close(narrow)
		m := ms[slices.IndexFunc(ms, func(m *machine) bool { return m.n.ID() != m.n.Sequencer() })]
		m.statusHas("1 problem", "["+problem.LeaderUnresponsive.Name+"]", "large packets")
		if _, err := m.n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
			t.Error(err)
		}
	})
}

// TestStartingNodeHidesKeys: a node that restarts without quorum cannot know whether auth is enabled.
func TestStartingNodeHidesKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 2)
		for _, m := range ms {
			m.cfg.InitialSplits = [][]byte{[]byte(secret)}
		}
		startAll(ms)
		ms[0].stop()
		ms[1].stop()
		ms[0].listenInMemory()
		ms[0].start()
		for route, want := range map[string]int{"overview": http.StatusOK, "ranges": http.StatusServiceUnavailable} {
			if code, body := ms[0].request(http.MethodPost, "/pontoon/v1/"+route); code != want || strings.Contains(body, secret) {
				t.Errorf("%s: %d %s", route, code, body)
			}
		}
	})
}

// TestSurvivedFailures: status shows failures of the disk that a node survives, until they end. The loss of an engine's
// directory stops the node.
func TestSurvivedFailures(t *testing.T) {
	for _, engine := range []string{engineDir, placementDir} {
		synctest.Test(t, func(t *testing.T) {
			m := machines(t, 1)[0]
			m.cfg.Audit = audit.Writes
			var failing atomic.Bool
			m.cfg.FS = errorfs.Wrap(m.cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				table := op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst")
				if failing.Load() && (table || strings.HasPrefix(op.Path, m.cfg.AuditDir())) {
					return syscall.EACCES
				}
				return nil
			}))
			startAll([]*machine{m})
			e := map[string]*storage.Engine{engineDir: m.n.data, placementDir: m.n.placementEngine}[engine]
			for _, fails := range []bool{true, false} {
				failing.Store(fails)
				m.n.leaseExpired(1, 1, nil) // an audit record
				go e.Flush()
				time.Sleep(40 * time.Second)
				got := statusText(t, m.n)
				if strings.Contains(got, problem.StorageFailing.Name) != fails || strings.Contains(got, problem.AuditStopped.Name) != fails {
					t.Errorf("%s, failing %v: %s", engine, fails, got)
				}
			}
			if err := m.cfg.FS.RemoveAll(filepath.Join(m.cfg.DataDir, engine)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
			if stopped, err := len(m.n.Err()) > 0, m.n.Close(); !stopped || !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("without %s/: stopped %v, error %v", engine, stopped, err)
			}
			m.n = nil
		})
	}
}
