package sim

// This file has the episode of TestSwarm in which a corrupt block stays unnoticed until history is read.

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// latentKeys is the number of keys in a latentData. They fill at least four blocks.
const latentKeys = 32

// latentData are keys that no client reads. The workload's own keys would not do: they fit into one block, which a get or
// a write meets first, and which fails a read before it has delivered anything.
type latentData struct {
	prefix      string
	values      [][]byte
	first, last int64 // the revisions of the first and the last put
}

// latentReader reads all of a latentData.
type latentReader struct {
	name string
	// victim returns a node whose replica of a key is likely to be read.
	victim func(r *swarmRun, key string) *Node
	read   func(r *swarmRun, n *Node, data *latentData)
}

var latentReaders = []latentReader{
	{name: "a replay", victim: (*swarmRun).voterOf, read: (*swarmRun).replayOverCorruption},
	{name: "a backup", victim: (*swarmRun).followerOf, read: (*swarmRun).backUpOverCorruption},
	{name: "a snapshot file", victim: (*swarmRun).voterOf, read: (*swarmRun).saveOverCorruption},
	{name: "a hash", victim: (*swarmRun).voterOf, read: (*swarmRun).hashOverCorruption},
	{name: "a Raft snapshot", victim: (*swarmRun).leaderOf, read: (*swarmRun).moveOverCorruption},
}

// corruptLatently flips a bit in one replica of a latentData, and has a reader meet it halfway. The other replicas are
// intact, and nothing else fails. So the reader must succeed, and checkHistory compares its result with the history.
func (r *swarmRun) corruptLatently() {
	defer r.store.healthy.Store(r.store.healthy.Swap(true))
	defer r.roomy.Store(r.roomy.Swap(true))
	defer r.pause()() // a list of all keys would meet the block first
	r.awaitSteps()
	// So would the test's own archive. It can miss nothing, because no compaction follows this collection.
	r.watchers.archiveSoon()
	defer r.watchers.archivePaused.Store(r.watchers.archivePaused.Swap(true))
	r.expect(repairedWithin, "the replicas are in place", r.caughtUp)
	if r.rng.IntN(2) == 0 {
		r.backUp(false) // the next one may be incremental
	}
	data := r.writeLatentData()
	if d := r.rangeAt(data.prefix); r.c.t.Failed() || d == nil || d.Voters() < 3 {
		return
	}

	// A read should deliver some versions before it fails.
	value := data.values[latentKeys/4+r.rng.IntN(3*latentKeys/4)]
	chosen := oneOf(r.rng, latentReaders...)
	n := chosen.victim(r, data.prefix)
	r.c.t.Logf("%s reads a corrupt block on node %d", chosen.name, n.index)
	path, offset := r.corruptValue(n, data.prefix, value)
	chosen.read(r, n, data)
	r.c.Heal()
	r.awaitRepair()
	r.restoreBit(n, path, offset)
}

// corruptValue flips a bit in a node's copy of a value, in the range of a key. The path is empty if it has none.
func (r *swarmRun) corruptValue(n *Node, key string, value []byte) (path string, offset int) {
	r.expect(servedWithin, "the node has applied the writes", func(ctx context.Context) error {
		return errorOf(r.at(n).kv().Range(ctx, &pb.RangeRequest{Key: []byte(key)}))
	})
	r.flushTables(n)
	synctest.Wait() // no file is being deleted
	path = n.flipBit(func(content []byte) int {
		offset = bytes.Index(content, value[100:132])
		return offset
	})
	return path, offset
}

func (r *swarmRun) voterOf(key string) *Node {
	return oneOf(r.rng, r.leaderOf(key), r.followerOf(key), r.followerOf(key))
}

// leaderOf returns the node that leads the range of a key, or another node if no remaining member leads it.
func (r *swarmRun) leaderOf(key string) *Node {
	if d := r.rangeAt(key); d != nil {
		if i := r.c.Leader(d.ID); i != 0 && !r.c.Node(i).leaves() {
			return r.c.Node(i)
		}
	}
	return r.followerOf(key)
}

// writeLatentData puts the values into a table's data blocks, into its blocks for old versions, or into a blob file.
func (r *swarmRun) writeLatentData() *latentData {
	data := &latentData{prefix: oneOf(r.rng, "a/latent/", "z/latent/")}
	write := func(request any) { // the ledger has only the workload's keys
		txn := &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(request)}}
		r.expect(servedWithin, "the latent data is written", func(ctx context.Context) error {
			resp, err := r.at(r.anyNode()).kv().Txn(ctx, txn)
			data.last = resp.GetHeader().GetRevision()
			return err
		})
		r.saw(data.last)
	}
	noise := make([]byte, oneOf(r.rng, 750, 750, 3300))
	source := rand.NewChaCha8([32]byte{byte(r.rng.Uint32())})
	for k := range latentKeys {
		_, _ = source.Read(noise) // it never fails
		// Compression leaves random text as it is, so it can be found in a file.
		value := base64.StdEncoding.AppendEncode(nil, noise)
		data.values = append(data.values, value)
		write(&pb.PutRequest{Key: fmt.Appendf(nil, "%s%02d", data.prefix, k), Value: value})
		if k == 0 {
			data.first = data.last
		}
	}
	if r.rng.IntN(2) == 0 {
		lastPut := data.last
		write(&pb.DeleteRangeRequest{Key: []byte(data.prefix), RangeEnd: data.end()})
		data.last = lastPut // a repeated deletion has no event, which a replay would wait for
	}
	return data
}

func (d *latentData) end() []byte { return []byte(clientv3.GetPrefixRangeEnd(d.prefix)) }

// mustRead retries a read only after errors that say nothing about its result. Another error, such as that of a writer
// that gets its versions out of order, fails the test.
func (r *swarmRun) mustRead(what string, read func(context.Context) error) {
	r.expect(repairedWithin, what+" succeeds", func(context.Context) error {
		// With lowered thresholds and slow links, each version may take several round trips.
		ctx, cancel := context.WithTimeout(context.Background(), repairedWithin)
		defer cancel()
		err := read(ctx)
		switch {
		case transient(err):
			r.c.Heal() // a node exits if it meets the block at certain steps, such as an ingestion
		case err != nil:
			r.errorf("%s fails although intact replicas exist: %v", what, err)
		}
		return err
	})
}

func (r *swarmRun) replayOverCorruption(n *Node, data *latentData) {
	var got []string
	r.mustRead("the replay", func(ctx context.Context) (err error) {
		got, err = data.replay(ctx, n)
		return err
	})
	r.copies = append(r.copies, func(events []string) error {
		want := slices.DeleteFunc(slices.Clone(events), func(event string) bool { return !data.has(event) })
		if !slices.Equal(got, want) {
			return fmt.Errorf("the replay of %s has %d events, which differ from the %d that happened", data.prefix, len(got), len(want))
		}
		return nil
	})
}

// has reports whether an eventText is one of the data's puts.
func (d *latentData) has(event string) bool {
	var revision int64
	var key string
	_, _ = fmt.Sscan(event, &revision, &key) // every event has both
	return strings.HasPrefix(key, d.prefix) && d.first <= revision && revision <= d.last
}

// replay watches the data's history through a node.
func (d *latentData) replay(ctx context.Context, n *Node) (events []string, _ error) {
	s, err := n.Watch(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { <-s.Done() }()
	defer s.Close()
	create := &pb.WatchCreateRequest{Key: []byte(d.prefix), RangeEnd: d.end(), StartRevision: d.first}
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	for reached := int64(0); reached < d.last; {
		select {
		case resp := <-s.Responses:
			if resp.Canceled {
				return nil, fmt.Errorf("the watch was canceled: %v", resp)
			}
			for _, ev := range resp.Events {
				kv := ev.Kv
				reached = kv.ModRevision
				if reached <= d.last {
					events = append(events, eventText(reached, kv.Key, ev.Type == mvccpb.DELETE, kv.CreateRevision, kv.Version, kv.Value))
				}
			}
		case <-s.Gone():
			return nil, ErrReset
		case <-s.Done():
			return nil, fmt.Errorf("the watch has ended after revision %d of %d: %w", reached, d.last, s.Err())
		}
	}
	return events, nil
}

func (r *swarmRun) backUpOverCorruption(_ *Node, _ *latentData) {
	r.backUp(r.rng.IntN(2) == 0)
}

func (r *swarmRun) saveOverCorruption(n *Node, _ *latentData) {
	var file []byte
	r.mustRead("the snapshot", func(ctx context.Context) (err error) {
		file, err = n.snapshot(ctx, rand.New(rand.NewPCG(r.rng.Uint64(), 0)))
		return err
	})
	r.copies = append(r.copies, func(events []string) error { return compareFile(file, events) })
}

func (r *swarmRun) hashOverCorruption(n *Node, data *latentData) {
	hash := func(n *Node) (resp *pb.HashKVResponse) {
		r.mustRead("the hash", func(ctx context.Context) (err error) {
			resp, err = r.at(n).maintenance().HashKV(ctx, &pb.HashKVRequest{Revision: data.last})
			return err
		})
		return resp
	}
	got := hash(n)
	want := hash(oneOf(r.rng, r.c.without(n.id).nodes()...))
	// As in etcd, hashes are comparable only at the same compaction.
	if got.GetCompactRevision() == want.GetCompactRevision() && got.GetHash() != want.GetHash() {
		r.errorf("node %d has a corrupt block, and returns the hash %v instead of %v", n.index, got, want)
	}
}

// moveOverCorruption moves a follower's replica, if there is a spare node. awaitRepair compares the new one with the others.
func (r *swarmRun) moveOverCorruption(_ *Node, data *latentData) {
	if d := r.rangeAt(data.prefix); d != nil {
		r.replace(d.ID, r.followerOf(data.prefix).id)
	}
}
