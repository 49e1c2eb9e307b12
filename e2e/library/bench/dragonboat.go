//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

type dragonCounter struct{ counter }

func (c *dragonCounter) Update(sm.Entry) (sm.Result, error) { c.n++; return sm.Result{Value: c.n}, nil }
func (c *dragonCounter) Lookup(any) (any, error)            { return c.n, nil }
func (c *dragonCounter) Close() error                       { return nil }

func (c *dragonCounter) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return c.Snapshot(w)
}

func (c *dragonCounter) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return c.Restore(r)
}

// shrinkDragonboatQueues writes the settings file that Dragonboat reads at startup. It preallocates thousands of queue
// slots per replica by default, which would dominate its memory with many groups.
func shrinkDragonboatQueues(dir string, groups int) {
	const settings = `{"IncomingReadIndexQueueLength": 32, "IncomingProposalQueueLength": 32, "ReceiveQueueLength": 64,
		"InMemEntrySliceSize": 32, "MinEntrySliceFreeSize": 8, "PendingProposalShards": 1, "SendQueueLength": 16384}`
	if groups > *clients {
		must(0, os.WriteFile(dir+"/dragonboat-soft-settings.json", []byte(settings), 0o600))
	}
}

type dragonCluster struct {
	hosts   []*dragonboat.NodeHost
	members map[uint64]string
}

func openDragonboat() cluster {
	for _, name := range []string{"config", "dragonboat", "logdb", "pebblekv", "raft", "raftpb", "rsm", "transport"} {
		logger.GetLogger(name).SetLevel(logger.CRITICAL)
	}
	c := &dragonCluster{members: map[uint64]string{}}
	expert := config.GetDefaultExpertConfig()
	expert.LogDB.Shards, expert.Engine.ExecShards = *shards, *shards
	for i, l := range listen() {
		c.members[uint64(i+1)] = l.Addr().String()
		must(0, l.Close())
		c.hosts = append(c.hosts, must(dragonboat.NewNodeHost(config.NodeHostConfig{
			NodeHostDir: fmt.Sprint("node", i+1), RaftAddress: l.Addr().String(), RTTMillisecond: 100, Expert: expert,
		})))
	}
	return c
}

func (c *dragonCluster) create(group uint64) {
	for i, h := range c.hosts {
		must(0, h.StartReplica(c.members, false, func(_, _ uint64) sm.IStateMachine { return &dragonCounter{} }, config.Config{
			ShardID: group, ReplicaID: uint64(i + 1), HeartbeatRTT: 1, ElectionRTT: 10, CheckQuorum: true, Quiesce: true,
			SnapshotEntries: 100_000, CompactionOverhead: 10_000,
		}))
	}
}

// leader falls back to node 1, because a group that sleeps without a leader needs a proposal to wake it.
func (c *dragonCluster) leader(group uint64) uint64 {
	node, _, _, _ := c.hosts[0].GetLeaderID(group)
	return max(node, 1)
}

func (c *dragonCluster) propose(ctx context.Context, node, group uint64, command []byte) error {
	h := c.hosts[node-1]
	_, err := h.SyncPropose(ctx, h.GetNoOPSession(group), command)
	return err
}

// asleepAfter is 20 election timeouts.
func (*dragonCluster) asleepAfter() time.Duration { return 20 * time.Second }
