package sim

// In the tests of this file, a read of history is the first to meet a corrupt block, after it has delivered other versions.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// historyWorld is a flipWorld with three nodes, in which the followers of range 1 get a corrupt block.
type historyWorld struct {
	*flipWorld
	rng       *rand.Rand
	leader    int
	followers []int
}

// withHistoryWorld runs a test with values in tables, and with values in blob files. The test must meet the block.
func withHistoryWorld(t *testing.T, test func(t *testing.T, w *historyWorld)) {
	for name, valueBytes := range map[string]int{"table": 1000, "blob": 5000} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				w := &historyWorld{flipWorld: newFlipWorld(t, seed, 3, valueBytes), rng: rand.New(rand.NewPCG(seed, 1))}
				w.leader = w.Leader(RangeID(1))
				w.followers = []int{w.leader%3 + 1, (w.leader+1)%3 + 1}
				test(t, w)
				w.Eventually(ProgressWithin, "a warning of the corrupt block", w.warnsOfCorruption)
			})
		})
	}
}

func (w *historyWorld) warnsOfCorruption() error {
	o, err := w.Node(w.leader).Process().Admin().Overview(auth.AsNode(context.Background()), &pontoonpb.OverviewRequest{})
	if err == nil && !slices.ContainsFunc(o.Warnings, func(p *pontoonpb.Problem) bool { return p.Kind == "table-corrupt" }) {
		err = fmt.Errorf("the warnings are %v", o.Warnings)
	}
	return err
}

// corrupt flips a bit on a node, behind the first blocks of range 1.
func (w *historyWorld) corrupt(i int) { w.flip(i, 1, 20+w.rng.IntN(30)) }

// events replays all history through a node.
func (w *historyWorld) events(through int) []string { return w.follow(through, 2).finish(w.rev) }

// backUp makes a backup of all writes.
func (w *historyWorld) backUp() {
	w.must(w.set(w.leader, job.RequestSetting(place, &job.Request{ID: uint64(w.rev)})))
	w.Eventually(ProgressWithin, "the backup", func() error {
		refs, err := w.backups.Backups(context.Background())
		if err == nil && (len(refs) == 0 || refs[len(refs)-1].Revision < ids.Revision(w.rev)) {
			err = fmt.Errorf("the backups are %v", refs)
		}
		return err
	})
}

// TestReplayMeetsFlippedBit: a watcher gets each event once.
func TestReplayMeetsFlippedBit(t *testing.T) {
	withHistoryWorld(t, func(t *testing.T, w *historyWorld) {
		w.corrupt(w.followers[0])
		got, want := w.events(w.followers[0]), w.events(w.leader)
		if !slices.Equal(got, want) || len(got) != 3*flipKeys {
			t.Errorf("the replay has %d events, and that of an intact node %d, for %d writes", len(got), len(want), 3*flipKeys)
		}
	})
}

// TestBackupMeetsFlippedBit: the backup and the next increment succeed, and can be restored. Either follower may write them.
func TestBackupMeetsFlippedBit(t *testing.T) {
	withHistoryWorld(t, func(t *testing.T, w *historyWorld) {
		for _, i := range w.followers {
			w.corrupt(i)
		}
		w.backUp()
		full := w.rev
		w.rev = mustPut(t, w.Cluster, w.leader, flipKey(0, flipKeys), "later")
		w.backUp()
		events := w.events(w.leader)
		for _, at := range []int64{full, w.rev} {
			if err := compareRestored(t.Context(), w.backups, ids.Revision(at), events); err != nil {
				t.Errorf("the backup of revision %d: %v", at, err)
			}
		}
	})
}

// TestSnapshotFileMeetsFlippedBit: the file has each version once.
func TestSnapshotFileMeetsFlippedBit(t *testing.T) {
	withHistoryWorld(t, func(t *testing.T, w *historyWorld) {
		w.corrupt(w.followers[0])
		file, err := w.Node(w.followers[0]).snapshot(t.Context(), w.rng)
		if err == nil {
			err = compareFile(file, w.events(w.leader))
		}
		if err != nil {
			t.Error(err)
		}
	})
}

// TestHashMeetsFlippedBit: the node returns the same hash as an intact one.
func TestHashMeetsFlippedBit(t *testing.T) {
	withHistoryWorld(t, func(t *testing.T, w *historyWorld) {
		hash := func(through int) uint32 {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			resp, err := w.Node(through).Process().Maintenance().HashKV(ctx, &pb.HashKVRequest{})
			w.must(err)
			return resp.Hash
		}
		w.corrupt(w.followers[0])
		if got, want := hash(w.followers[0]), hash(w.leader); got != want {
			t.Errorf("the hash is %x, and that of an intact node %x", got, want)
		}
	})
}
