package bootstrap

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func engine(t *testing.T) *storage.Engine {
	t.Helper()
	e, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = e.Close() })
	return e
}

// TestDraftSurvivesRestart: an interrupted start keeps its disk ID, but only for the same cluster.
func TestDraftSurvivesRestart(t *testing.T) {
	c, data, meta := cluster(3, 1), engine(t), engine(t)
	p := plan(t, c)
	first, err := Prepare(c, p, data, meta)
	if err != nil {
		t.Fatal(err)
	}
	if _, ok, err := LoadIdentity(data); ok || err != nil {
		t.Errorf("a draft counts as an identity: %v", err)
	}
	for name, next := range map[string]*Plan{"same": p, "other splits": plan(t, cluster(3, 1, "m")), "other node": plan(t, cluster(3, 2)), "join": nil} {
		if got, err := Leftovers(c, next, nil, data, meta); err != nil || got != (next != p) {
			t.Errorf("%s: leftovers %v, %v", name, got, err)
		}
	}
	second, err := Prepare(c, p, data, meta)
	if err != nil {
		t.Fatal(err)
	}
	if err := second.Commit(); err != nil {
		t.Fatal(err)
	}
	if id, ok, err := LoadIdentity(data); !ok || id.DiskID != first.Identity.DiskID || id.ClusterID != p.ClusterID {
		t.Errorf("got %+v, want %+v: %v", id, first.Identity, err)
	}
	if ranges, err := data.Ranges(); len(ranges) != 2 {
		t.Errorf("%d replicas, want the system range and one user range: %v", len(ranges), err)
	}
}

// catalogs is a transport to peers that have these copies of the catalog. All other peers are down.
type catalogs struct {
	transport.Transport
	of map[ids.NodeID][]*pontoonpb.NodeRecord
}

func (c catalogs) Go(_ context.Context, to ids.NodeID, _ transport.Method, _ []byte, done func([]byte, error)) {
	if nodes, ok := c.of[to]; ok {
		done(proto.Marshal(&pontoonpb.PlacementReply{Nodes: nodes}))
	} else {
		done(nil, errors.New("connection refused"))
	}
}

func TestWait(t *testing.T) {
	type nodes = []*pontoonpb.NodeRecord
	empty, used := nodes{{Id: 1}}, nodes{{Id: 1, DiskId: 5}}
	for name, tc := range map[string]struct {
		peers      []nodes // of n2 and n3
		rejectedBy error   // n3
		register   error
		sameForAll bool

		waits, registers bool
		want             string
	}{
		"all are new":       {peers: []nodes{empty, empty}},
		"one is down":       {peers: []nodes{empty}, waits: true},
		"a peer has data":   {peers: []nodes{used}, registers: true},
		"denied":            {peers: []nodes{used}, registers: true, register: status.Error(codes.FailedPrecondition, "no"), want: "rejected this node: no"},
		"lost disk":         {rejectedBy: rejection.Errorf(rejection.OtherDisk, ""), want: "n1 has already been bootstrapped"},
		"removed":           {rejectedBy: rejection.Errorf(rejection.Removed, ""), want: "was removed from it"},
		"removed, may join": {rejectedBy: rejection.Errorf(rejection.Removed, ""), sameForAll: true, want: ErrRejoin.Error()},
		"foreign node":      {rejectedBy: rejection.Errorf(rejection.OtherCluster, "foreign"), waits: true, want: "cannot be used: foreign"},
		"stale rejection":   {peers: []nodes{empty, empty}, rejectedBy: rejection.Errorf(rejection.OtherDisk, "")},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := cluster(3, 1)
				c.SameForAll = tc.sameForAll
				p := plan(t, c)
				net := catalogs{of: map[ids.NodeID][]*pontoonpb.NodeRecord{}}
				for i, catalog := range tc.peers {
					net.of[p.Nodes[i+1].ID] = catalog
				}
				var rejections Rejections
				if tc.rejectedBy != nil {
					rejections.Record(p.Nodes[2].ID, tc.rejectedBy)
				}
				b, began, registered := &Bootstrapper{Plan: p, Identity: newIdentity(c, p), cfg: c}, time.Now(), false
				err := b.Wait(t.Context(), net, &rejections, func(context.Context) error { registered = true; return tc.register })
				if tc.want != "" {
					wantError(t, err, tc.want)
				} else if err != nil {
					t.Error(err)
				}
				if took := time.Since(began); (took >= Timeout) != tc.waits || registered != tc.registers {
					t.Errorf("took %v, registered: %v", took, registered)
				}
			})
		})
	}
}

func TestPendingRaftMessages(t *testing.T) {
	var p PendingRaftMessages
	p.Hold()
	var want, got []ids.NodeID
	for from := range ids.NodeID(framesMax + 2) {
		if want = append(want, from); !p.Add(from, nil) {
			t.Fatal("a message got through before Release")
		}
	}
	p.Release(func(from ids.NodeID, _ []*pontoonpb.RaftMessage) { got = append(got, from) })
	if !slices.Equal(got, want[2:]) {
		t.Errorf("delivered %v, want the newest %d frames in order", got, framesMax)
	}
	if p.Holding() || p.Add(1, nil) {
		t.Error("messages are held after Release")
	}
}
