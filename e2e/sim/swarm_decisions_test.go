package sim

// This file has the part of TestSwarm in which the placement group loses the outcomes of batches.

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// losePlacement destroys a majority of the placement group while it decides batches, and the survivors may lag. It then
// salvages the disks, and recovers the cluster. Applications whose ranges keep their quorum may lose only the writes
// that these commands list as in doubt. It follows the check of the history, which it would break.
func (r *swarmRun) losePlacement(t *testing.T) {
	voters := r.c.votersOf(r.c.raft.ranges()[0])
	if len(voters) < 3 || len(r.c.staying()) < r.c.Size() || !r.finalize() {
		return
	}
	r.rng.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	doomed, survivors := voters[:len(voters)/2+1], voters[len(voters)/2+1:]
	var out []ids.NodeID
	for _, i := range doomed {
		out = append(out, r.c.Node(i).id)
	}
	loads, apps := newSideLoads(r.c), r.newRing()
	defer loads.stop()
	r.moveSequencer(r.c.Node(doomed[0]))
	r.evacuateRing(out)
	r.c.slowAllLinks(ringDelay)
	catchUp := func() {}
	if r.rng.IntN(3) > 0 {
		catchUp = r.c.PartitionPlacement(survivors...)
	}
	// A coordinator on a survivor would go on to resolve the batch, so it crashes too.
	point := oneOf(r.rng, "before-commit", "committed", "committed", "resolved-some")
	r.interruptBatch(loads, apps, point, r.rng.IntN(4) > 0, func() { r.c.Partition(doomed) })
	r.c.lose(doomed...)
	catchUp()
	time.Sleep(noticed)

	v := r.c.without(out...)
	spared := slices.DeleteFunc(slices.Clone(apps), func(a *application) bool {
		return slices.ContainsFunc(v.initial[1:], func(d *ids.Descriptor) bool {
			least, _ := v.spare(d)
			return least < 0 && a.uses(d.Span)
		})
	})
	if r.rng.IntN(3) == 0 {
		r.auditSalvage(t, r.c.all(), apps)
	} else {
		r.auditSalvage(t, v.nodes(), spared)
	}
	inDoubt := r.forceRecovery()
	t.Logf("%d applications keep their ranges, and the recovery lists %d batches in doubt", len(spared), len(inDoubt))
	for _, a := range spared {
		a.inDoubt = inDoubt
		a.checkServed(r.c.staying())
	}
}

// evacuateRing tries to leave each range of the ring with one replica, outside some nodes. Its rule requires no nodes,
// or the placement group would decline its batches.
func (r *swarmRun) evacuateRing(out []ids.NodeID) {
	for i := range ringSize {
		if d := r.ringRange(ringKey(i, 0)); !slices.ContainsFunc(replicaNodes(d), func(n ids.NodeID) bool { return !slices.Contains(out, n) }) {
			r.replace(d.ID, d.Replicas[0].Node, out...)
		}
	}
	set := rule.Rule{Prefix: ringPrefix, Replicas: 1}
	others := r.c.without(out...).nodes()
	for _, n := range others {
		set.Leaders = append(set.Leaders, fmt.Sprint("node=", n.index))
	}
	r.mustPutSetting(set.Setting(), set.Value())
	for i := range ringSize {
		voters := r.c.votersOf(r.ringRange(ringKey(i, 0)))
		if homes := slices.DeleteFunc(slices.Clone(others), func(n *Node) bool { return !slices.Contains(voters, n.index) }); len(homes) > 0 {
			r.confine(ringKey(i, 0), oneOf(r.rng, homes...))
		}
	}
}

// auditSalvage salvages the disks of some nodes without a rewind, and checks the keys of idle applications.
func (r *swarmRun) auditSalvage(t *testing.T, nodes []*Node, apps []*application) {
	volumes := &volumeSet{fs: vfs.NewMem()}
	for _, n := range nodes {
		volumes.add(t, n)
	}
	var file bytes.Buffer
	var inDoubt []*pontoonpb.BatchInDoubt
	r.c.must(salvage.Save(t.Context(), salvage.Options{
		FS: volumes.fs, Dirs: volumes.dirs, Rewind: salvage.RewindNever, Partial: true, WithoutAuth: true,
		Confirm: func(s *salvage.Survey) error { inDoubt = s.InDoubt; return nil },
	}, func(s *backup.Snapshot) error { return errorOf(s.WriteTo(&file)) }))
	t.Logf("the salvage of %d disks lists %d batches in doubt", len(nodes), len(inDoubt))
	if len(nodes) == r.c.Size() {
		inDoubt = nil // every outcome is on some disk
	}
	db, err := etcdfile.Open(bytes.NewReader(file.Bytes()), int64(file.Len()))
	r.c.must(err)
	for _, a := range apps {
		var byPrefix []map[string]int64
		for _, prefix := range a.prefixes {
			keys := map[string]int64{}
			byPrefix = append(byPrefix, keys)
			r.c.must(db.Versions(func(_ etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
				if name, ok := strings.CutPrefix(string(kv.Key), prefix); ok {
					keys[name] = int64(kv.Mod)
				}
				return nil
			}))
		}
		if err := a.checkWrites(a.acknowledged(), byPrefix, inDoubt); err != nil {
			r.errorf("after salvage, %v", err)
		}
	}
}

// listsKey reports whether one of the batches has locked a key for writing.
func listsKey(batches []*pontoonpb.BatchInDoubt, key string) bool {
	return slices.ContainsFunc(batches, func(b *pontoonpb.BatchInDoubt) bool {
		return slices.ContainsFunc(wire.SpansFromProto(b.Keys), func(s ids.Span) bool { return s.Contains(ids.UserKey([]byte(key))) })
	})
}
