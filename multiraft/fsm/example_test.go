package fsm_test

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

const shards = 16

// A shard is the state of one group. It needs a lock because reads run concurrently with Apply.
type shard struct {
	mu    sync.RWMutex
	items map[string]string
}

func newShard(fsm.GroupID) (fsm.StateMachine, error) { return &shard{items: map[string]string{}}, nil }

type setCommand struct{ Key, Value string }

func (s *shard) Apply(command []byte) any {
	var set setCommand
	if err := json.Unmarshal(command, &set); err != nil {
		return err // every replica rejects the command, so this is an ordinary result
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.items[set.Key] = set.Value
	return nil
}

func (s *shard) Snapshot(w io.Writer) error { return json.NewEncoder(w).Encode(s.items) }
func (s *shard) Restore(r io.Reader) error  { return json.NewDecoder(r).Decode(&s.items) }

// A cache is a client of all nodes. A real one would reach them by RPC, and follow NotLeaderError.Leader.
type cache []*fsm.Node

func (c cache) set(ctx context.Context, key, value string) error {
	command := must(json.Marshal(setCommand{key, value}))
	return c.onLeader(ctx, key, func(n *fsm.Node, group fsm.GroupID) error {
		// A retry after ErrOutcomeUnknown may set the key twice, which a cache can tolerate.
		_, err := n.Propose(ctx, group, command)
		return err
	})
}

func (c cache) get(ctx context.Context, key string) (value string, err error) {
	err = c.onLeader(ctx, key, func(n *fsm.Node, group fsm.GroupID) error {
		machine, err := n.ReadBarrier(ctx, group)
		if err != nil {
			return err
		}
		s := machine.(*shard)
		s.mu.RLock()
		defer s.mu.RUnlock()
		value = s.items[key]
		return nil
	})
	return value, err
}

// onLeader tries each node in turn until the leader of the key's shard responds.
func (c cache) onLeader(ctx context.Context, key string, try func(*fsm.Node, fsm.GroupID) error) error {
	group := fsm.GroupID(1 + crc32.ChecksumIEEE([]byte(key))%shards)
	for i := 0; ; i++ {
		if err := try(c[i%len(c)], group); err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// This example runs a sharded in-memory cache on three nodes, and stops one of them.
func Example() {
	dir := must(os.MkdirTemp("", "cache"))
	defer os.RemoveAll(dir)
	members := []fsm.NodeID{1, 2, 3}
	listeners, addrs := map[fsm.NodeID]net.Listener{}, map[fsm.NodeID]string{}
	for _, id := range members {
		listeners[id] = must(net.Listen("tcp", "127.0.0.1:0"))
		addrs[id] = listeners[id].Addr().String()
	}

	var c cache
	for _, id := range members {
		node := must(fsm.Open(fsm.Config{
			ID:              id,
			Dir:             fmt.Sprint(dir, "/", id),
			Listener:        listeners[id],
			Resolve:         func(peer fsm.NodeID) string { return addrs[peer] },
			NewStateMachine: newShard,
		}))
		defer node.Close()
		for group := fsm.GroupID(1); group <= shards; group++ {
			check(node.CreateGroup(group, members))
		}
		c = append(c, node)
	}

	ctx := context.Background()
	check(c.set(ctx, "greeting", "hello"))
	check(c[0].Close())
	fmt.Println(must(c.get(ctx, "greeting")))
	// Output: hello
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
