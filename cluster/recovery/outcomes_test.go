package recovery

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// TestLocksInTail: write locks of the placement group's batches are found in an unapplied entry, behind a staged value.
func TestLocksInTail(t *testing.T) {
	e, err := storage.Open(storage.Config{Dir: "/data", FS: vfs.NewMem(), CacheBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	w, other, staged := storage.NewWriteSet(), ids.UserKey([]byte("other")), []byte("staged")
	var h logentry.Header
	h.PutStaged(w, other, &storage.Version{Mod: 2, Create: 2, Version: 1, Value: staged}, logentry.StagedValue{})
	lock := func(name string, anchor []byte, exclusive bool) {
		span := &pontoonpb.KeySpan{Start: ids.UserKey([]byte(name)), End: ids.UserKey([]byte(name + "\x00"))}
		record, _ := proto.Marshal(&pontoonpb.PreparedRecord{Anchor: anchor, Locks: []*pontoonpb.TxnLock{{Span: span, Exclusive: exclusive}}})
		w.PutKeyed(storage.KeyedLock, span.Start, nil, record)
	}
	lock("written", decider.Anchor, true)
	lock("read", decider.Anchor, false)
	lock("decided by a range", other, true)

	s, b := SoleVoter(3, ids.UserSpace, 1), e.NewBatch()
	defer b.Close()
	b.CreateRange(s)
	b.Append(3, []*raftpb.Entry{{Term: &s.Applied.Term, Index: new(s.Applied.Index + 1), Data: h.Encode(w.Bytes())}}, s.Applied.Index)
	if err := b.Commit(true); err != nil {
		t.Fatal(err)
	}
	got, err := Outcomes{}.InDoubt(e, 3)
	if err != nil || len(got) != 1 || !slices.Equal(indoubt.Keys(got[0]), []string{`"written"`}) {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestSawAllCommits(t *testing.T) {
	for _, tc := range []struct {
		voters, tail uint64
		want         bool
	}{{2, 0, true}, {2, 1, false}, {3, 0, false}} {
		r := &Replica{Node: 1, ID: 1, Desc: &ids.Descriptor{ID: ids.PlacementRange}, Last: storage.EntryID{Index: tc.tail}}
		for i := uint64(1); i <= tc.voters; i++ {
			r.Voters = append(r.Voters, i)
			r.Desc.Replicas = append(r.Desc.Replicas, ids.ReplicaDesc{Node: ids.NodeID(i), Replica: ids.ReplicaID(i)})
		}
		if got := NewPlan([]*Replica{r}).Placement.SawAllCommits(anyNode); got != tc.want {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}
