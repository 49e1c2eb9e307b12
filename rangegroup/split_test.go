package rangegroup

import (
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
)

// TestSplitWithUsedID: a split that names the id of a range that was absorbed meanwhile must not take effect.
// All nodes have tombstones for that id, and would delete the data.
func TestSplitWithUsedID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newMergeWorld(t)
		w.put(w.right, "m", "there")
		w.ask(w.left, w.freeze())
		w.run(w.left)
		w.follow(w.left)
		split := w.ask(w.left, &pontoonpb.SplitRequest{
			Generation: uint64(w.left.leader().desc.Generation), Key: w.right.span.Start, NewRange: uint64(w.right.id),
		})
		w.run(w.left)
		w.follow(w.left)
		t.Logf("the split: %v, %v", split.m, split.err)
		for i, h := range w.hosts {
			if v := w.valueOn(h, "m"); v != "there" {
				t.Errorf("node %d: m=%q; %v", i+1, v, w.left.replicas[i].desc)
			}
		}
	})
}

// TestSplitKeepsKeysCovered: a snapshot is installed as a new replica if no Raft group has its keys. So the new range's
// group has to exist before the old one gives them up.
func TestSplitKeepsKeysCovered(t *testing.T) {
	const born = 9
	w := newMergeWorld(t)
	l := w.left.leader()
	network := simnet.New(simnet.Options{})
	defer network.Close()
	groups, err := multiraft.New(multiraft.Config{Node: 1, Engine: l.host.engine, Transport: network.Join(1, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer groups.Close()
	l.host.groups = groups
	covered := true
	l.g.described = func() { covered = covered && groups.Group(born) != nil }
	split := w.ask(w.left, &pontoonpb.SplitRequest{Generation: uint64(l.desc.Generation), Key: ids.UserKey([]byte("b")), NewRange: born})
	w.run(w.left)
	if w.answered(split); !covered {
		t.Error("the range shrank before the new one had a group")
	}
}

// TestConfirmationBeforeSplit: a confirmation that was asked for before a Split was appended arrives after
// it. By then the new range may have a leader that serves, so the confirmation proves nothing for the keys
// that are given away.
func TestConfirmationBeforeSplit(t *testing.T) {
	w := newMergeWorld(t)
	w.put(w.left, "a", "1")
	l := w.left.leader()
	answers := 0
	l.inbox.push(event{confirm: &pipeline.Confirmation{Generation: l.desc.Generation, Done: func(Claim, error) { answers++ }}})
	l.process() // asks the sequencer
	w.ask(w.left, &pontoonpb.SplitRequest{
		Generation: uint64(l.desc.Generation), Key: ids.UserKey([]byte("b")), NewRange: 9,
	})
	l.process()
	if l.lead.change == nil || l.lead.change.index == 0 {
		t.Fatal("the Split was not appended")
	}
	w.run()
	if answers > 0 {
		t.Error("the leader confirms what it has given away")
	}
}
