package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
)

func TestRecoveryFencesOldMembers(t *testing.T) {
	for _, partitioned := range []bool{false, true} {
		simulate(t, 3, three, func(c *cluster, n []*testNode) {
			c.fails(n[3].RecoverGroup(c.Context(), 1), "a quorum of its voters is running")
			c.write(1, "a") // node 3 does not learn that this is committed
			if c.net.Isolate(3); !partitioned {
				c.ok(errors.Join(n[1].Close(), n[2].Close()))
			}
			for range 2 {
				c.ok(n[3].RecoverGroup(c.within(time.Minute), 1))
				n[3].powerCycle(0, nil)
			}
			time.Sleep(5 * time.Second)
			c.ok(n[3].propose("b"))
			if c.net.HealAll(); !partitioned {
				c.ok(errors.Join(n[1].open(), n[2].open()))
				for range 300 {
					c.equal(n[1].propose("x") != nil && n[2].propose("x") != nil, true)
					time.Sleep(time.Millisecond)
				}
			}
			time.Sleep(3 * time.Second)
			for _, old := range n[1:3] {
				c.is(old.propose("x"), ErrFenced)
				old.powerCycle(0, nil)
				c.is(old.propose("x"), ErrFenced)
				c.fails(old.RecoverGroup(c.Context(), 1), "has recovered it already")
				c.fails(n[3].AddReplica(c.within(time.Minute), 1, old.id), "call DiscardReplica")
				c.ok(old.DiscardReplica(1))
				c.add(old.id)
				c.equal(old.journal(1).String(), "ab")
			}
		})
	}
}

func TestRecoveryNeedsNewestLog(t *testing.T) {
	simulate(t, 4, []NodeID{1, 2, 3, 4}, func(c *cluster, n []*testNode) {
		c.net.MuteRange(1, 4, 1)
		c.write(1, "a")
		c.ok(errors.Join(n[1].Close(), n[2].Close()))
		c.fails(n[4].RecoverGroup(c.Context(), 1), "node 3 has a newer log")
		c.ok(n[3].RecoverGroup(c.Context(), 1))
		c.equal(c.read(1), "a")

		time.Sleep(time.Second) // a fenced replica is the last resort
		c.is(n[4].propose("x"), ErrFenced)
		c.ok(errors.Join(n[3].Close(), n[4].RecoverGroup(c.Context(), 1)))
		c.ok(n[4].propose("b"))
	})
}

func TestRecoveryHearsUnknownLeader(t *testing.T) {
	simulate(t, 5, three, func(c *cluster, n []*testNode) {
		c.ok(n[3].Close())
		c.add(4)
		c.add(5)
		c.ok(n[1].TransferLeader(c.Context(), 1, 4))
		for _, old := range n[1:3] {
			c.onLeader(func(n *testNode) error { return n.RemoveReplica(c.Context(), 1, old.id) })
		}
		c.ok(errors.Join(n[1].Close(), n[2].Close(), n[3].open()))
		c.fails(n[3].RecoverGroup(c.Context(), 1), "it has a leader")
	})
}

func TestRivalRecoveriesDoNotFenceEachOther(t *testing.T) {
	simulate(t, 2, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		c.net.Isolate(1)
		c.ok(errors.Join(n[1].RecoverGroup(c.Context(), 1), n[2].RecoverGroup(c.Context(), 1)))
		c.net.HealAll()
		time.Sleep(3 * time.Second)
		n[1].announceFences(2)
		n[2].announceFences(1)
		time.Sleep(3 * time.Second)
		c.ok(errors.Join(n[1].propose("a"), n[2].propose("b")))
	})
}

func TestRecoverySkipsPendingReplicaChange(t *testing.T) {
	simulate(t, 3, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		c.net.Isolate(2)
		change := &request{plan: func(*multiraft.Group) (*step, error) { return &step{add: 3}, nil }}
		c.is(errOf(n[1].submit(c.within(time.Millisecond), 1, change)), ErrOutcomeUnknown)
		c.is(n[1].propose("a"), ErrOutcomeUnknown)
		c.ok(n[1].RecoverGroup(c.within(time.Minute), 1))
		c.equal(fmt.Sprint(n[1].Status(1)), "{1 [1] []} <nil>")
		c.equal(c.read(1), "a")
	})
}

func (n *testNode) backup() []byte {
	var b bytes.Buffer
	n.c.ok(n.Backup(n.c.Context(), 1, &b))
	return b.Bytes()
}

func TestBackupAndRestore(t *testing.T) {
	simulate(t, 3, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		large := strings.Repeat("abcde", chunkBytes)
		other := n[1].backup()
		c.write(1, large, "tail")
		backup, index := n[1].backup(), n[1].journal(1).index.Load()
		c.write(1, "later")
		c.is(n[1].RestoreGroup(1, three, bytes.NewReader(backup)), ErrReplicaExists)
		restore := func(n *testNode, backup []byte) {
			c.ok(errors.Join(n.DiscardReplica(1), n.RestoreGroup(1, three, bytes.NewReader(backup))))
			n.powerCycle(0, nil)
			time.Sleep(3 * time.Second)
		}
		restore(n[1], backup)
		restore(n[2], backup)
		restore(n[3], other)
		c.fails(n[1].propose("x"), "node 3 has a different initial state or backup")
		restore(n[3], backup)
		c.write(1, "!")
		time.Sleep(time.Second)
		for _, n := range n[1:] {
			c.equal(n.journal(1).String(), large+"tail!")
			c.equal(n.journal(1).index.Load() > index, true)
		}
	})
}

// The file pins the format. It has the checkpoint "a" and the command "b".
func TestCorruptBackupIsRejected(t *testing.T) {
	simulate(t, 1, nil, func(c *cluster, n []*testNode) {
		backup, err := os.ReadFile("testdata/format1.backup")
		c.ok(err)
		for i := range backup {
			flipped := slices.Clone(backup)
			flipped[i] ^= 1
			for _, corrupt := range [][]byte{flipped, backup[:i]} {
				c.is(n[1].RestoreGroup(1, []NodeID{1}, bytes.NewReader(corrupt)), errBadBackup)
			}
		}
		c.equal(storedBytes(n[1])+len(n[1].Groups()), 0)
		c.ok(n[1].RestoreGroup(1, []NodeID{1}, bytes.NewReader(backup)))
		c.equal(c.read(1), "ab")
	})
}
