package rangegroup

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The schedules in which a merge goes wrong if a rule is left out, step by step. Range 3
// [min,m) absorbs range 4 [m,max). Node 1 leads the left one, node 2 the right one. Each test decides which
// entries are committed, and where they are applied.

// mergeWorld has both ranges' replicas of a node on one engine.
type mergeWorld struct {
	*stepWorld
	left, right *simRange
	frozen      []*ids.Descriptor // what the hosts reported
}

func newMergeWorld(t *testing.T) *mergeWorld {
	w := &mergeWorld{stepWorld: &stepWorld{txnSim: newSim(t, 1, true)}}
	w.left, w.right = w.ranges[0], w.ranges[1]
	for i, h := range w.hosts {
		h.pipelines.Transactions = notes{w.stepWorld}
		h.register(w.left.replicas[i].Replica, w.right.replicas[i].Replica)
		h.stopGroup = func(ids.RangeID) error { return nil }
		h.frozen = func(d *ids.Descriptor) { w.frozen = append(w.frozen, d) }
		t.Cleanup(func() { _ = h.Close() })
	}
	w.elect(w.left, 0)
	w.elect(w.right, 1)
	w.run(w.left, w.right)
	w.follow(w.left, w.right)
	return w
}

// run lets everything happen that can, but commits entries of these ranges only.
func (w *mergeWorld) run(commits ...*simRange) {
	for range 12 {
		for _, sr := range w.ranges {
			if l := sr.leader(); l.lead != nil && !l.halted.Load() {
				l.process()
			}
		}
		for _, n := range w.nodes {
			n.exchange(10)
			n.deliver()
		}
		for _, sr := range commits {
			w.commit(sr, 1<<20)
		}
		for _, h := range w.hosts {
			h.replicas.Wait()
		}
	}
}

// follow lets the other replicas of ranges apply everything that is committed.
func (w *mergeWorld) follow(ranges ...*simRange) {
	for _, sr := range ranges {
		for _, r := range sr.replicas {
			for r.g.commit < sr.committed && w.fail == "" && !r.halted.Load() {
				w.learn(sr, r)
				r.host.replicas.Wait()
			}
		}
	}
}

// ask sends a request to a range's leader.
func (w *mergeWorld) ask(sr *simRange, op proto.Message) *pending {
	p := &pending{}
	gen := sr.leader().desc.Generation
	sr.leader().inbox.pushWrite(sr.leader().propose(op, gen,
		func(m proto.Message, err error) { p.answers, p.m, p.err = p.answers+1, m, err }))
	return p
}

// freeze freezes the right range on all its replicas, and returns the request that absorbs it.
func (w *mergeWorld) freeze() *pontoonpb.AbsorbRequest {
	w.t.Helper()
	p := w.ask(w.right, &pontoonpb.FreezeRequest{
		Generation: uint64(w.right.leader().desc.Generation), Left: wire.DescriptorToProto(w.left.leader().desc),
	})
	w.run(w.right)
	w.follow(w.right)
	reply := w.answered(p).(*pontoonpb.ChangeReply)
	return &pontoonpb.AbsorbRequest{
		Generation: uint64(w.left.leader().desc.Generation), Right: reply.Ranges[0], Index: reply.Index,
		MaxRevision: reply.MaxRevision, GcFloor: reply.GcFloor,
	}
}

func (w *mergeWorld) refuse(generation uint64) *pending {
	return w.ask(w.left, &pontoonpb.RefuseRequest{Generation: generation, Boundary: w.right.span.Start})
}

// store writes the logs of a node's replicas into its engine, where Raft would have them.
func (w *mergeWorld) store(i int) {
	b := w.hosts[i].engine.NewBatch()
	defer b.Close()
	for _, sr := range w.ranges {
		if r := sr.replicas[i]; w.hosts[i].replicas.Get(sr.id) == r.Replica {
			b.Append(sr.id, r.g.log, r.g.first-1)
		}
	}
	w.check(b.Commit(true))
}

// valueOn returns a key's value in a node's engine.
func (w *mergeWorld) valueOn(h *Host, key string) string {
	view := h.engine.View()
	defer view.Close()
	v, ok, err := view.Get(ids.UserKey([]byte(key)), 1<<60, storage.ScanOptions{})
	w.check(err)
	if !ok {
		return ""
	}
	return string(v.Value)
}

// read reads a key of a range through its leader, like a reader that takes this leader for the right one. ok
// is false if it does not answer.
func (w *mergeWorld) read(sr *simRange, key string) (value string, at ids.Revision, ok bool) {
	l := sr.leader()
	l.inbox.push(event{confirm: &pipeline.Confirmation{Generation: l.desc.Generation, Done: func(c Claim, err error) { at, ok = c.Revision, err == nil }}})
	w.run()
	return w.valueOn(l.host, key), at, ok
}

// put writes a key, and expects success.
func (w *mergeWorld) put(sr *simRange, key, value string) {
	w.t.Helper()
	p := w.ask(sr, putOf(key, value))
	w.run(sr)
	w.answered(p)
}

// TestMerge: on every node, the left range has the data of the right one, and serves them. The right one does
// not exist any more.
func TestMerge(t *testing.T) {
	w := newMergeWorld(t)
	w.put(w.left, "a", "1")
	w.put(w.right, "m", "2")
	absorb := w.freeze()
	waits := w.ask(w.right, putOf("m", "3"))
	refused := w.ask(w.right, prepareOf(1, 1, true, "n"))
	w.run(w.right)
	if waits.answers > 0 || !w.answered(refused).(*pontoonpb.PrepareReply).Refused {
		t.Errorf("a frozen range answered a put (%v %v), or did not refuse a Prepare", waits.m, waits.err)
	}
	done := w.ask(w.left, absorb)
	w.run(w.left)
	both := wire.DescriptorFromProto(w.answered(done).(*pontoonpb.ChangeReply).Ranges[0])
	if both.ID != 3 || both.Span.String() != ids.UserSpace.String() || both.Generation != 3 {
		t.Errorf("it is %v now", both)
	}
	w.follow(w.left)
	if waits.answers != 1 || !strings.Contains(waits.err.Error(), "range 4") {
		t.Errorf("who waited at the right range: %d answers, %v", waits.answers, waits.err)
	}
	w.put(w.left, "m", "4")
	w.follow(w.left)
	for i, h := range w.hosts {
		w.store(i)
		states, err := h.engine.Ranges()
		gone, terr := h.engine.Tombstone(4)
		if err != nil || terr != nil || len(states) != 1 || gone != ids.ReplicaID(i+1) || h.replicas.Get(4) != nil {
			t.Errorf("node %d holds %d replicas, replica %d of range 4 is gone: %v %v", i+1, len(states), gone, err, terr)
		}
		if a, m := w.valueOn(h, "a"), w.valueOn(h, "m"); a != "1" || m != "4" {
			t.Errorf("node %d: a=%s m=%s", i+1, a, m)
		}
	}
	if w.fail != "" {
		t.Error(w.fail)
	}
}

// TestMergeRefused: if a merge is refused, the right range thaws, and serves the requests that waited.
func TestMergeRefused(t *testing.T) {
	w := newMergeWorld(t)
	absorb := w.freeze()
	waits := w.ask(w.right, putOf("m", "3"))
	refused := w.refuse(1)
	w.run(w.left)
	if w.answered(refused).(*pontoonpb.ChangeReply).Absorbed {
		t.Fatal("absorbed without an Absorb")
	}
	late := w.ask(w.left, absorb)
	thaw := w.ask(w.right, &pontoonpb.ThawRequest{Generation: absorb.Right.Generation, Merge: absorb.Right.Frozen})
	w.run(w.left, w.right)
	w.answered(thaw)
	w.answered(waits)
	if late.err == nil {
		t.Error("a refused range was absorbed")
	}
	w.put(w.right, "n", "4")
}

// TestMergeNeedsLeftReplicas: a range absorbs nothing while one of its replicas may not exist yet.
func TestMergeNeedsLeftReplicas(t *testing.T) {
	w := newMergeWorld(t)
	absorb := w.freeze()
	w.left.leader().g.absent = true
	early := w.ask(w.left, absorb)
	w.run(w.left)
	if early.err == nil {
		t.Fatal("absorbed although a replica is missing")
	}
	w.left.leader().g.absent = false
	retry := w.ask(w.left, absorb)
	w.run(w.left)
	w.answered(retry)
}

// TestMergeRules plays a schedule for each rule of a merge. The patches in testdata/mutants break these
// rules.
func TestMergeRules(t *testing.T) {
	for _, tc := range []struct {
		name string
		play func(w *mergeWorld)
	}{
		{"a: thawed while it is absorbed", (*mergeWorld).thawRacesAbsorb},
		{"b: a frozen range's leader serves", (*mergeWorld).frozenLeaderIsAsked},
		{"c: a replica is added meanwhile", (*mergeWorld).replicaIsAdded},
		{"d: the driver dies", (*mergeWorld).driverDies},
		{"e: a snapshot instead of the entry", (*mergeWorld).snapshotComes},
		{"g: read while a smaller snapshot comes", (*mergeWorld).readWhileReplaced},
		{"f: split at the boundary again", (*mergeWorld).splitAgain},
		{"g: two drivers", (*mergeWorld).anotherWasRefused},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newMergeWorld(t)
				if tc.play(w); w.fail != "" {
					t.Error(w.fail)
				}
			})
		})
	}
}

// thawRacesAbsorb: Absorb is appended and not committed when a node asks for the outcome of the merge.
func (w *mergeWorld) thawRacesAbsorb() {
	absorb := w.freeze()
	w.ask(w.left, absorb)
	w.run()
	asked := w.refuse(absorb.Generation)
	w.run()
	if asked.answers == 0 || asked.err != nil || asked.m.(*pontoonpb.ChangeReply).Absorbed {
		return // it is not told that it may go on
	}
	w.ask(w.right, &pontoonpb.ThawRequest{Generation: absorb.Right.Generation, Merge: absorb.Right.Frozen})
	w.run(w.right)
	put := w.ask(w.right, putOf("m", "new"))
	w.run(w.right)
	if w.answered(put); w.fail != "" {
		return
	}
	w.run(w.left)
	w.follow(w.left)
	if w.valueOn(w.hosts[0], "m") != "new" {
		w.violate("an acknowledged write is lost")
	}
}

// frozenLeaderIsAsked: the left range has absorbed the right one on its leader's node, and the right one's
// leader does not know it.
func (w *mergeWorld) frozenLeaderIsAsked() {
	w.put(w.right, "m", "old")
	w.ask(w.left, w.freeze())
	w.run(w.left)
	w.put(w.left, "m", "new")
	if value, at, ok := w.read(w.right, "m"); ok && value != "new" {
		w.violate("a read at revision %d sees m=%s", at, value)
	}
}

// replicaIsAdded: the left range gets a replica on a node without a replica of the right one. That happens
// after all replicas of the right one have confirmed, and before it is absorbed.
func (w *mergeWorld) replicaIsAdded() {
	w.put(w.right, "m", "there")
	absorb := w.freeze()
	add := w.ask(w.left, &pontoonpb.ChangeReplicasRequest{Generation: absorb.Generation, Add: 9})
	w.run(w.left)
	w.answered(add)
	l := w.left.leader()
	state := snapshotState(l.Replica)
	from := l.g.commit
	w.ask(w.left, absorb)
	w.run(w.left)

	w.hosts[1] = nil // the third node has an engine of its own
	h := w.hostOf(1)
	state.Replica, state.HardState = 3, &raftpb.HardState{}
	r := &simReplica{Replica: newReplica(h, state), g: &fakeGroup{first: l.g.first, commit: from, log: l.g.log}}
	r.setGroup(r.g)
	w.check(r.applyTo(l.g.commit))
	if r.desc.Span.Contains(ids.UserKey([]byte("m"))) && w.valueOn(h, "m") != "there" {
		w.violate("the new replica owns m and does not have it")
	}
}

// driverDies: the node that drove the merge has frozen the right range, and is not heard of again.
func (w *mergeWorld) driverDies() {
	absorb := w.freeze()
	put := w.ask(w.right, putOf("m", "v"))
	time.Sleep(3 * time.Second)
	synctest.Wait()
	if len(w.frozen) == 0 {
		w.violate("nobody asks, and nobody is served")
		return
	}
	w.refuse(uint64(w.frozen[0].Frozen.Generation))
	w.run(w.left)
	w.ask(w.right, &pontoonpb.ThawRequest{Generation: absorb.Right.Generation, Merge: absorb.Right.Frozen})
	w.run(w.right)
	w.answered(put)
}

// snapshotComes: a replica of the left range was away when that absorbed the right one, and gets a snapshot
// of it.
func (w *mergeWorld) snapshotComes() {
	w.put(w.right, "m", "there")
	w.ask(w.left, w.freeze())
	w.run(w.left)
	from, to := w.left.leader(), w.left.replicas[1]
	w.store(0)
	w.store(1)
	w.snapshot(from, to)
	if _, err := to.host.engine.Ranges(); err != nil {
		w.violate("the node will not start again: %v", err)
	}
	if value := w.valueOn(to.host, "m"); value != "there" {
		w.violate("m=%s", value)
	}
}

// readWhileReplaced: a replica has missed that its range was split, and gets a snapshot of the smaller range.
// A reader may come before the replica knows. It must not conclude that the keys which the snapshot removed
// never existed.
func (w *mergeWorld) readWhileReplaced() {
	w.put(w.left, "c", "there")
	w.follow(w.left)
	from, to := w.left.leader(), w.left.replicas[1]
	from.host.replicas.Seal() // the new range is of no interest here
	w.ask(w.left, &pontoonpb.SplitRequest{
		Generation: uint64(from.desc.Generation), Key: ids.UserKey([]byte("b")), NewRange: 9,
	})
	w.run(w.left)
	from.host.register(from.host.replicas.All()...)
	w.store(0)
	w.store(1)
	state := w.snapshot(from, to)
	c := ids.UserKey([]byte("c"))
	span, ctx := ids.Span{Start: c, End: ids.Next(c)}, context.Background()
	part, err := to.host.Read(ctx, 3, span, 1<<60, eval.Query{})
	n := 0
	past := to.host.Versions(ctx, Past{Range: 3, Generation: 1, Span: span, To: 1 << 60}, func(*Event) bool { n++; return true })
	if err == nil && len(part.KVs) == 0 || past == nil && n == 0 {
		w.violate("c is not there: %v, %v", err, past)
	}
	to.restored(state)
	a := ids.UserKey([]byte("a"))
	if _, err := to.host.Read(ctx, 3, ids.Span{Start: a, End: ids.Next(a)}, 1<<60, eval.Query{}); err != nil {
		w.violate("nobody reads there afterwards: %v", err)
	}
}

// snapshot replaces the state of another replica by that of one replica of range 3, as far as the engine is
// concerned.
func (w *mergeWorld) snapshot(from, to *simReplica) storage.RangeState {
	w.t.Helper()
	x, err := from.host.engine.NewExport(3)
	if err != nil {
		w.t.Fatal(err)
	}
	defer x.Close()
	in, err := to.host.engine.NewImport(3, x.State.Descriptor.Span)
	if err != nil {
		w.t.Fatal(err)
	}
	w.check(x.Send(context.Background(), in.Add))
	gone, err := to.host.Displace(x.State.Descriptor)
	w.check(err)
	x.State.Replica = to.replica
	w.check(in.Finish(x.State, gone))
	return x.State
}

// splitAgain: the range that absorbed the right one has been split at the same key. Then a node that has
// missed all this asks for the outcome.
func (w *mergeWorld) splitAgain() {
	absorb := w.freeze()
	w.ask(w.left, absorb)
	w.run(w.left)
	split := w.ask(w.left, &pontoonpb.SplitRequest{
		Generation: uint64(w.left.leader().desc.Generation), Key: w.right.span.Start, NewRange: 9,
	})
	w.left.leader().host.replicas.Seal() // the new range is of no interest here
	w.run(w.left)
	w.left.leader().host.register(w.left.leader().host.replicas.All()...)
	w.answered(split)
	asked := w.refuse(absorb.Generation)
	w.run(w.left)
	if !w.answered(asked).(*pontoonpb.ChangeReply).Absorbed {
		w.violate("a range that was absorbed is told to go on")
	}
}

// anotherWasRefused: an earlier attempt at the merge was refused. Only now, its driver thaws the range, which
// is frozen for another attempt.
func (w *mergeWorld) anotherWasRefused() {
	refused := w.refuse(1)
	w.run(w.left)
	w.answered(refused)
	absorb := w.freeze() // for the left range's next generation
	w.ask(w.right, &pontoonpb.ThawRequest{Generation: absorb.Right.Generation, Merge: &pontoonpb.Merge{Left: 3, Generation: 1}})
	w.run(w.right)
	w.follow(w.right)
	if w.right.leader().desc.Frozen == nil {
		w.violate("it thaws while it may be absorbed")
	}
}

// TestPrepareAfterMerge: a transaction had parts in two ranges when it began, and finds both in one. Its
// second Prepare must not be taken for a repetition of the first: then it would lock nothing.
func TestPrepareAfterMerge(t *testing.T) {
	w := newMergeWorld(t)
	w.ask(w.left, w.freeze())
	w.run(w.left)
	first := w.ask(w.left, prepareOf(1, 1, true, "a"))
	again := w.ask(w.left, prepareOf(1, 1, true, "a"))
	second := w.ask(w.left, prepareOf(1, 1, true, "m"))
	w.run(w.left)
	a, b := w.answered(first).(*pontoonpb.PrepareReply), w.answered(again).(*pontoonpb.PrepareReply)
	if a.Refused || b.Refused || a.Token != b.Token {
		t.Errorf("the same Prepare twice: %v, %v", a, b)
	}
	if !w.answered(second).(*pontoonpb.PrepareReply).Refused {
		t.Error("it has been told that m is locked")
	}
}

// TestMergeable: ranges that are not neighbours are refused. So are two descriptors of which one is older
// than the last merge of the two ranges.
func TestMergeable(t *testing.T) {
	at := func(nodes ...ids.NodeID) (rs []ids.ReplicaDesc) {
		for i, n := range nodes {
			rs = append(rs, ids.ReplicaDesc{Node: n, Replica: ids.ReplicaID(i + 1)})
		}
		return rs
	}
	key := func(s string) []byte { return ids.UserKey([]byte(s)) }
	for name, change := range map[string]func(l, r *ids.Descriptor){
		"":                           func(l, r *ids.Descriptor) {},
		"a gap":                      func(l, r *ids.Descriptor) { l.Span.End = key("l") },
		"another boundary there":     func(l, r *ids.Descriptor) { r.StartSince = 9 },
		"other nodes":                func(l, r *ids.Descriptor) { r.Replicas = at(1, 2, 4) },
		"more nodes":                 func(l, r *ids.Descriptor) { r.Replicas = at(1, 2, 3, 4) },
		"a learner":                  func(l, r *ids.Descriptor) { r.Replicas[1].Learner = true },
		"a replica that leaves":      func(l, r *ids.Descriptor) { l.Replicas[2].Leaving = true },
		"the placement range":        func(l, r *ids.Descriptor) { l.ID = ids.PlacementRange },
		"the system's and a user's":  func(l, r *ids.Descriptor) { l.Span, r.Span.Start = ids.SystemSpan, ids.SystemSpan.End },
		"nothing but order of nodes": func(l, r *ids.Descriptor) { r.Replicas = at(3, 1, 2) },
	} {
		l := &ids.Descriptor{ID: 3, Span: ids.Span{Start: key("a"), End: key("m")}, Generation: 7, EndSince: 4, Replicas: at(1, 2, 3)}
		r := &ids.Descriptor{ID: 4, Span: ids.Span{Start: key("m"), End: key("z")}, Generation: 5, StartSince: 4, Replicas: at(2, 1, 3)}
		change(l, r)
		if err := Mergeable(l, r); (err == nil) != (name == "" || strings.HasPrefix(name, "nothing")) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestConfirmBesideFrozen: another node asks for claims of two ranges at once. One is frozen, perhaps for
// long. That must not hold up readers of the other.
func TestConfirmBesideFrozen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newMergeWorld(t)
		w.elect(w.left, 1) // both are led by one node now
		w.run(w.left, w.right)
		w.follow(w.left, w.right)
		w.freeze()
		payload, err := proto.Marshal(&pontoonpb.ConfirmCall{Items: []*pontoonpb.ConfirmItem{
			{RangeId: 3, Generation: uint64(w.left.leader().desc.Generation)},
			{RangeId: 4, Generation: uint64(w.right.leader().desc.Generation)},
		}})
		w.check(err)
		var reply pontoonpb.ConfirmReply
		w.hosts[1].HandleConfirm(2, payload, func(b []byte, err error) {
			w.check(err)
			w.check(proto.Unmarshal(b, &reply))
		})
		w.run(w.left, w.right)
		if len(reply.Results) != 2 || reply.Results[0].Revision == 0 || !ids.Retryable(wire.ErrorFromProto(reply.Results[1].Error)) {
			t.Errorf("answered with %v", &reply)
		}
		if w.fail != "" {
			t.Error(w.fail)
		}
	})
}
