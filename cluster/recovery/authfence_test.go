package recovery

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// A survivor has a fence in its log, but has not heard of its commit. The recovery will apply the writes behind it.
func TestUnappliedFenceCounts(t *testing.T) {
	const fence = 7
	e, err := storage.Open(storage.Config{Dir: "/data", FS: vfs.NewMem(), CacheBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	s := SoleVoter(ids.FirstUserRange, ids.UserSpace, 1)
	b := e.NewBatch()
	defer b.Close()
	b.CreateRange(s)
	entry := &raftpb.Entry{Term: &s.Applied.Term, Index: new(s.Last + 1), Data: logentry.AuthFenceEntry(fence)}
	b.Append(ids.FirstUserRange, []*raftpb.Entry{entry}, s.Last)
	if err := b.Commit(true); err != nil {
		t.Fatal(err)
	}
	content, err := Inspect(e, ids.FirstUserRange)
	if err != nil {
		t.Fatal(err)
	}

	r := &run{survey: &survey{}}
	survivors := map[ids.NodeID]*response{1: {Contents: map[ids.RangeID]Content{ids.FirstUserRange: content}}}
	if r.checkCatalog(&response{AuthVersion: fence - 1}, survivors) == nil {
		t.Error("users that lack the revocation were accepted")
	}
	if err := r.checkCatalog(&response{AuthVersion: fence}, survivors); err != nil {
		t.Errorf("users that have the revocation: %v", err)
	}
}
