package migrate

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

func offer(id, term, index uint64, members int) *state {
	s := &state{MemberId: id, Term: term, Index: index, Revision: int64(index), Digest: fmt.Append(nil, term, index)}
	for i := range uint64(members) {
		s.Members = append(s.Members, &member{Id: i + 1, Name: fmt.Sprint("n", i+1)})
	}
	return s
}

// TestChoose: whichever offers the members have seen, they choose the same state, and it has every committed entry.
func TestChoose(t *testing.T) {
	for seed := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		n, commit := 1+rng.IntN(5), 10+rng.Uint64N(3)
		all := map[uint64]*state{}
		for i, id := range rng.Perm(n) {
			o := offer(uint64(id+1), 3, commit+rng.Uint64N(2), n)
			if i > n/2 && rng.IntN(2) == 0 { // behind, or with a longer log from a deposed leader
				o = offer(o.MemberId, 2+rng.Uint64N(2), 9, n)
				o.Index += 20 * (3 - o.Term)
			}
			if rng.IntN(4) == 0 { // a compaction was in progress
				o.Digest = append(o.Digest, 'c')
			}
			all[o.MemberId] = o
		}
		want, err := choose(all)
		if err != nil || want == nil || want.Term != 3 || want.Index < commit {
			t.Fatalf("seed %d: %v, %v; index %d is committed", seed, want, err, commit)
		}
		for subset := range 1 << n {
			seen := map[uint64]*state{}
			for id, o := range all {
				if subset>>(id-1)&1 == 1 {
					seen[id] = o
				}
			}
			if got, _ := choose(seen); got != nil && !identical(got, want) {
				t.Fatalf("seed %d: members %b choose %v, and all choose %v", seed, subset, got, want)
			}
		}
	}
}

func TestChooseAfterMembershipChange(t *testing.T) {
	offers := map[uint64]*state{1: offer(1, 2, 9, 3), 2: offer(2, 2, 10, 4), 3: offer(3, 2, 11, 4)}
	if got, _ := choose(offers); got != nil {
		t.Errorf("the member that was added is not waited for: %v", got)
	}
	offers[3].Members[3].Learner = true
	if got, _ := choose(offers); got != offers[3] {
		t.Errorf("a learner is waited for: %v", got)
	}
}

// TestChooseAfterForcedCluster: the members that --force-new-cluster has dropped still share their old state.
func TestChooseAfterForcedCluster(t *testing.T) {
	for _, forced := range []*state{offer(1, 2, 12, 1), offer(1, 3, 9, 1)} {
		offers := map[uint64]*state{1: forced, 2: offer(2, 2, 10, 3), 3: offer(3, 2, 10, 3)}
		forced.Commit, forced.Members = forced.Index, append(forced.Members, &member{Id: 4, Name: "n4"})
		if got, err := choose(offers); got != nil || err == nil {
			t.Errorf("chose %v, although %v is committed", got, forced)
		}
	}
}

// TestQuorumWaits: members that are still reading their files, or are missing, may yet object.
func TestQuorumWaits(t *testing.T) {
	got := &round{offers: map[uint64]*state{1: offer(1, 2, 9, 3), 2: offer(2, 2, 9, 3)}}
	if chosen := got.choose(); chosen == nil || !got.awaits(chosen) {
		t.Errorf("a quorum chooses %v, and does not wait for the third member", chosen)
	}
	got.add(&member{Id: 3}, &pontoonpb.OfferResponse{Reading: true}, nil)
	if chosen := got.choose(); chosen != nil {
		t.Errorf("chose %v while a member is reading", chosen)
	}
}

// TestObjectionBlocksQuorum: an objection holds however long the quorum has waited.
func TestObjectionBlocksQuorum(t *testing.T) {
	got := &round{offers: map[uint64]*state{1: offer(1, 2, 9, 3), 2: offer(2, 2, 9, 3)}, objections: []string{"corrupt WAL"}}
	if chosen := got.choose(); chosen != nil {
		t.Errorf("chose %v while a member objects", chosen)
	}
}

func TestRejections(t *testing.T) {
	other := offer(2, 1, 3, 2)
	other.Revision, other.Digest = 50, nil
	_, differ := choose(map[uint64]*state{1: offer(1, 1, 3, 2), 2: other})
	for want, err := range map[string]error{
		"restore the same snapshot": differ,
		"at revisions 3 and 50":     accept(offer(1, 1, 3, 2), other, 3, 3),
		"was removed":               accept(offer(3, 2, 5, 3), offer(1, 2, 9, 2), 5, 5),
		"has committed index 12":    accept(offer(2, 3, 12, 3), offer(1, 2, 9, 3), 12, 9),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want %q", err, want)
		}
	}
}

// TestResume starts from each state in which a crash can leave a replacement. Timed kills rarely hit these.
func TestResume(t *testing.T) {
	const fresh = committedDir + "/"
	for _, files := range [][]string{
		{"data/old", "placement/old", fresh + "data/new", fresh + recordName},
		{"data/old", "replaced-1/placement/old", fresh + "data/new", fresh + recordName},
		{"replaced-1/data/old", "replaced-1/placement/old", fresh + "data/new", fresh + recordName},
		{"replaced-1/data/old", "replaced-1/placement/old", "data/new", fresh + recordName},
		{"replaced-1/data/old", "replaced-1/placement/old", "data/new", recordName, lockName, stagingDir + "/data/partial"},
	} {
		dir := t.TempDir()
		for _, name := range files {
			path := filepath.Join(dir, name)
			if os.MkdirAll(filepath.Dir(path), 0o700) != nil || os.WriteFile(path, nil, 0o600) != nil {
				t.Fatal(path)
			}
		}
		if err := Resume(dir, zap.NewNop()); err != nil {
			t.Fatal(err)
		}
		for pattern, want := range map[string]int{
			"data/*": 1, "data/new": 1, recordName: 1, "placement": 0, "migration*": 0, "replaced-*/*/old": 2,
		} {
			if got, _ := filepath.Glob(filepath.Join(dir, pattern)); len(got) != want {
				t.Errorf("from %q: %s matches %q", files, pattern, got)
			}
		}
	}
}
