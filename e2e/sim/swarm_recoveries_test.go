package sim

// This file has the part of TestSwarm that checks the defaults of the tools for disasters: none may leave half of a Txn.
// Each result is logged in a line that begins with "recovery:", so that a search can count the refusals.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// diskImages are the disks of all members at one moment.
type diskImages struct {
	at     time.Time
	byNode map[*Node]*vfs.MemFS
	ranges []*ids.Descriptor
}

// takeImages returns what a power failure of all members would leave now.
func (r *swarmRun) takeImages(rng *rand.Rand) *diskImages {
	images := &diskImages{at: time.Now(), byNode: map[*Node]*vfs.MemFS{}, ranges: r.c.raft.ranges()}
	for _, n := range r.c.staying() {
		images.byNode[n] = n.image(oneOf(rng, 0, 50, 100, 100))
	}
	r.c.Logf("take images of all nodes")
	return images
}

// cover reports whether some nodes have a replica of every range between them.
func (d *diskImages) cover(nodes ...*Node) bool {
	return !slices.ContainsFunc(d.ranges, func(g *ids.Descriptor) bool {
		return !slices.ContainsFunc(nodes, func(n *Node) bool { return slices.Contains(replicaNodes(g), n.id) })
	})
}

// offlineTool is a way to get a snapshot file out of data directories.
type offlineTool struct {
	name string
	save func(ctx context.Context, fs vfs.FS, dirs []string, use func(*backup.Snapshot) error) error
}

var (
	// memberTool is what --force-new-cluster and a snapshot without quorum run.
	memberTool        = offlineTool{"member", salvageWith(salvage.RewindToConsistent)}
	salvageTool       = offlineTool{"salvage", salvageWith(salvage.RewindIfNeeded)}
	salvageRewindTool = offlineTool{"salvage --rewind", salvageWith(salvage.RewindAlways)}
)

var errKeysLost = errors.New("some keys have no replica")

func salvageWith(rewind salvage.Rewind) func(context.Context, vfs.FS, []string, func(*backup.Snapshot) error) error {
	return func(ctx context.Context, fs vfs.FS, dirs []string, use func(*backup.Snapshot) error) error {
		confirm := func(s *salvage.Survey) error {
			if len(s.Lost) > 0 || s.Missing != nil { // the command asks for --partial
				return errKeysLost
			}
			return nil
		}
		return salvage.Save(ctx, salvage.Options{FS: fs, Dirs: dirs, Rewind: rewind, Confirm: confirm}, use)
	}
}

// refusalReason classifies the error of an offline tool. It returns "" for a failure that is no refusal.
func refusalReason(err error) string {
	var drop *salvage.DropError
	switch {
	case errors.Is(err, errKeysLost):
		return "a range has no replica"
	case errors.Is(err, salvage.ErrCompacted):
		return "the revision is compacted"
	case errors.Is(err, salvage.ErrStaleUsers):
		return "the users lack a change"
	case errors.As(err, &drop):
		return "it would drop writes"
	}
	return ""
}

// recoverOffline runs a tool on the images of some nodes, and checks its file. It returns the file's revision in the model.
func (x *transfers) recoverOffline(tool offlineTool, when string, images *diskImages, nodes ...*Node) (revision int64, refusal error) {
	r, fs := x.run, vfs.NewMem()
	var dirs []string
	for _, n := range nodes {
		dir := fmt.Sprintf("/n%d", n.member)
		r.c.must(errorOf(vfs.Clone(images.byNode[n], fs, dir, dir)))
		dirs = append(dirs, dir)
	}
	var file bytes.Buffer
	err := tool.save(context.Background(), fs, dirs, func(s *backup.Snapshot) error { return errorOf(s.WriteTo(&file)) })
	if err != nil {
		reason := refusalReason(err)
		if reason == "" {
			r.errorf("%s of %v fails: %v", tool.name, dirs, err)
		}
		r.c.t.Logf("recovery: %s, %s: refused: %s", tool.name, when, reason)
		return 0, err
	}
	got, err := stateInFile(file.Bytes())
	if err == nil {
		revision, err = x.revisionOf(got, images.at)
	}
	if err != nil {
		r.errorf("%s of %v, %s, saves a state that never existed: %v", tool.name, dirs, when, err)
	}
	r.c.t.Logf("recovery: %s, %s: done", tool.name, when)
	return revision, nil
}

// stateInFile returns the workload's keys in a snapshot file.
func stateInFile(file []byte) (storeState, error) {
	db, err := etcdfile.Open(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		return nil, err
	}
	state := storeState{}
	return state, db.Versions(func(at etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		switch key := string(kv.Key); {
		case at.Tombstone:
			delete(state, key)
		case strings.HasPrefix(key, transfersPrefix):
			state[key] = storedValue{string(kv.Value), int64(kv.Mod), kv.Lease}
		}
		return nil
	})
}

// checkRecoveries follows the check of the history, whose model does not allow for lost data.
func (r *swarmRun) checkRecoveries(t *testing.T) {
	if !r.finalize() {
		return
	}
	r.c.Heal()
	x := r.openAccounts()
	busy := x.imagesUnderFaults()
	quiet := x.imagesWhenQuiet()
	r.expect(servedWithin, "the history is archived", func(ctx context.Context) error { return errorOf(x.collect(ctx, r.anyNode())) })
	if t.Failed() {
		return
	}
	for _, images := range busy {
		x.checkBusyImages(images)
	}
	x.checkQuietImages(quiet)
	if r.on["lost-quorum"] && !t.Failed() {
		x.checkRangeRecover()
	}
}

// lagOneReplica keeps a node's replica of a range from getting entries, until catchUp is called.
func (x *transfers) lagOneReplica(d *ids.Descriptor, n *Node) (catchUp func()) {
	c := x.run.c
	mute := func(id ids.RangeID) {
		for _, other := range c.staying() {
			c.net.MuteRange(other.id, n.id, id)
		}
	}
	c.Logf("node %d lags in %v", n.index, d)
	mute(d.ID)
	return func() { mute(0) }
}

func (x *transfers) anyAccountRange() *ids.Descriptor {
	var d *ids.Descriptor
	x.run.expect(servedWithin, "an account has a range", func(context.Context) error {
		if d = x.run.rangeAt(oneOf(x.run.rng, accountKeys...)); d == nil {
			return errors.New("it is being split")
		}
		return nil
	})
	return d
}

// imagesUnderFaults takes images under load: once while a replica lags, and once in a storm.
func (x *transfers) imagesUnderFaults() (all []*diskImages) {
	r, rng := x.run, rand.New(rand.NewPCG(x.run.rng.Uint64(), 0))
	loads := x.start()
	defer loads.stop()
	if r.on["compaction"] {
		loads.every(4*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) { _ = x.compact(ctx, n) })
	}
	r.sleepUpTo(2 * time.Second)
	d := x.anyAccountRange()
	catchUp := x.lagOneReplica(d, r.c.Node(oneOf(r.rng, r.c.votersOf(d)...)))
	r.sleepUpTo(oneOf(r.rng, 200*time.Millisecond, 2*time.Second))
	all = append(all, r.takeImages(rng))
	catchUp()

	const storm = 3 * time.Second
	taken := make(chan *diskImages, 1)
	time.AfterFunc(time.Duration(r.rng.Int64N(int64(storm))), func() { taken <- r.takeImages(rng) })
	r.c.Nemesis(storm, r.faults)
	r.c.Heal()
	return append(all, <-taken)
}

// checkBusyImages runs the tools on a random subset of the images, and on a member that has every range.
func (x *transfers) checkBusyImages(images *diskImages) {
	r := x.run
	nodes := slices.DeleteFunc(r.c.staying(), func(n *Node) bool { return images.byNode[n] == nil })
	r.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	count := oneOf(r.rng, 1, 1+r.rng.IntN(len(nodes)))
	for count < len(nodes) && !images.cover(nodes[:count]...) && r.rng.IntN(8) > 0 {
		count++
	}
	if _, refusal := x.recoverOffline(salvageTool, "under load", images, nodes[:count]...); refusal != nil {
		_, _ = x.recoverOffline(salvageRewindTool, "under load", images, nodes[:count]...)
	}
	slices.Reverse(nodes)
	if i := slices.IndexFunc(nodes, func(n *Node) bool { return images.cover(n) }); i >= 0 {
		_, _ = x.recoverOffline(memberTool, "under load", images, nodes[i])
	}
}

// awaitQuiet waits until all replicas have applied the last write, and then for some rounds of claims. It starts over if a
// range changes meanwhile, because a new replica has yet to catch up.
func (x *transfers) awaitQuiet(rounds int) {
	r := x.run
	r.c.AwaitReady(servedWithin)
	r.expect(repairedWithin, "the members have caught up", func(ctx context.Context) error {
		before := r.c.raft.ranges()
		locks, _, err := txnRecordsOn(ctx, r.c.staying())
		if locks > 0 {
			return fmt.Errorf("the nodes hold %d locks", locks)
		}
		if err := errors.Join(err, r.converged(ctx), r.caughtUp(ctx), r.appliedAlike(), r.leadersKnown()); err != nil {
			return err
		}
		// A round is the recorder's pause, which grows with the ranges, and the exchanges of a follower's claim.
		pause := 250*time.Millisecond + time.Duration(len(before))*time.Millisecond
		round := pause*105/100 + 6*(r.opt.Delay+r.opt.Jitter)
		time.Sleep(time.Duration(rounds) * round)
		if r.rangesDifferFrom(before) {
			return errors.New("the ranges keep changing")
		}
		return nil
	})
}

func (r *swarmRun) rangesDifferFrom(before []*ids.Descriptor) bool {
	unchanged := func(a, b *ids.Descriptor) bool { return a.ID == b.ID && a.Generation == b.Generation }
	return !slices.EqualFunc(before, r.c.raft.ranges(), unchanged)
}

// appliedAlike returns nil if all replicas of each range have applied the longest log.
func (r *swarmRun) appliedAlike() error {
	least, most := map[ids.RangeID]uint64{}, map[ids.RangeID]uint64{}
	for _, n := range r.c.staying() {
		p := n.Process()
		if p == nil {
			return fmt.Errorf("node %d is down", n.index)
		}
		for _, s := range p.Statuses() {
			id := s.Descriptor.ID
			if applied, seen := least[id]; !seen || s.Raft.Applied < applied {
				least[id] = s.Raft.Applied
			}
			most[id] = max(most[id], s.Raft.Last)
		}
	}
	if !maps.Equal(least, most) {
		return fmt.Errorf("the replicas have applied %v of %v", least, most)
	}
	return nil
}

// leadersKnown returns nil if every running replica knows its leader. After a restart, the follower of a sleeping range has
// applied everything before it hears from the leader, and cannot ask for a claim until then.
func (r *swarmRun) leadersKnown() error {
	for _, n := range r.c.staying() {
		p := n.Process()
		if p == nil {
			continue // appliedAlike reports it
		}
		for _, s := range p.Statuses() {
			if s.Leader == 0 {
				return fmt.Errorf("node %d knows no leader of range %d", n.index, s.Descriptor.ID)
			}
		}
	}
	return nil
}

// imagesWhenQuiet takes images three rounds of claims after a last transfer. That transfer must follow the last change of a
// range, because an idle node takes more rounds to record the claim of a new replica.
func (x *transfers) imagesWhenQuiet() *diskImages {
	const transfersMax = 10
	r := x.run
	x.awaitQuiet(0)
	for range transfersMax {
		before := r.c.raft.ranges()
		ctx, cancel := context.WithTimeout(context.Background(), servedWithin)
		x.transfer(ctx, r.anyNode(), r.rng)
		x.awaitQuiet(3)
		cancel()
		if !r.rangesDifferFrom(before) {
			break
		}
	}
	return r.takeImages(r.rng)
}

// checkQuietImages checks that a member with every range neither refuses nor loses a write.
func (x *transfers) checkQuietImages(images *diskImages) {
	r := x.run
	members := slices.DeleteFunc(r.c.staying(), func(n *Node) bool { return !images.cover(n) })
	if len(members) == 0 {
		return
	}
	newest := slices.Max(slices.Collect(maps.Values(x.acknowledged(images.at))))
	for _, tool := range []offlineTool{memberTool, salvageTool} {
		n := oneOf(r.rng, members...)
		revision, refusal := x.recoverOffline(tool, "when quiet", images, n)
		if refusal != nil || revision < newest {
			r.errorf("%s of the quiet node %d saves revision %d of %d: %v", tool.name, n.index, revision, newest, refusal)
		}
	}
}

// checkRangeRecover destroys a majority of an account's replicas. Unless range recover refuses, every Txn must be whole
// afterwards, and the other ranges must have all their acknowledged writes.
func (x *transfers) checkRangeRecover() {
	r := x.run
	loads := x.start()
	defer loads.stop()
	r.sleepUpTo(2 * time.Second)
	d := x.anyAccountRange()
	voters := r.c.votersOf(d)
	if len(voters) < 2 {
		return
	}
	r.rng.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	doomed, survivor := voters[:(len(voters)+1)/2], r.c.Node(voters[len(voters)-1])
	when := oneOf(r.rng, "under load", "under load", "after load", "when quiet")
	catchUp := func() {}
	if when != "when quiet" && r.rng.IntN(2) == 0 {
		catchUp = x.lagOneReplica(d, survivor)
		r.sleepUpTo(oneOf(r.rng, 100*time.Millisecond, time.Second))
	}
	if when == "when quiet" {
		loads.stop()
		x.awaitQuiet(12) // a node that lacks some ranges renews the claims of its followers every eighth round
	}
	r.c.raftFailed.Do(func() {}) // a recovery may discard committed entries
	r.destroyed.Store(true)
	r.c.Partition(doomed)
	r.c.lose(doomed...)
	r.c.HealNetwork()
	catchUp()
	if when == "after load" {
		loads.pause()
	}
	time.Sleep(noticed)

	report, err := r.c.recoverWith(context.Background(), survivor.index, &pontoonpb.RecoveryRequest{})
	r.c.Logf("range recover: %v, %v", report, err)
	if err != nil {
		x.checkRefusal(when, err)
		return
	}
	r.c.t.Logf("recovery: range recover, %s: done", when)
	loads.stop()
	x.checkRecovered(report)
}

// checkRefusal checks that a refusal has a reason, and that the operator can overrule it.
func (x *transfers) checkRefusal(when string, refusal error) {
	r := x.run
	switch text := refusal.Error(); {
	case strings.Contains(text, "--allow-partial-txns") && when != "when quiet":
		r.c.t.Logf("recovery: range recover, %s: refused: a Txn may be partly applied", when)
	case strings.Contains(text, "no replica is reachable"):
		r.c.t.Logf("recovery: range recover, %s: refused: a range has no replica", when)
	case strings.Contains(text, "pontoon salvage --partial"):
		r.c.t.Logf("recovery: range recover, %s: refused: the placement group has no replica", when)
		return
	default:
		r.errorf("range recover, %s: %v", when, refusal)
	}
	r.forceRecovery()
}

func (x *transfers) checkRecovered(report *pontoonpb.RecoveryReport) {
	r := x.run
	acknowledged := x.acknowledged(time.Now())
	var state storeState
	r.expect(2*servedWithin, "the accounts are served", func(ctx context.Context) (err error) {
		state, _, err = x.list(ctx, r.anyNode())
		return err
	})
	if err := state.checkWhole(); err != nil {
		r.errorf("after range recover, %v", err)
	}
	for key, revision := range acknowledged {
		rebuilt := recoveredRange(report, key)
		kept := rebuilt == nil || revision <= rebuilt.CompleteThrough
		deletable := slices.Contains(slices.Concat(wideGroup, narrowGroup, leasedGroup), key)
		if have := state[key].mod; kept && have < revision && !(deletable && have == 0) {
			r.errorf("after range recover, %s is at revision %d instead of %d: %v", key, have, revision, report)
		}
	}
}
