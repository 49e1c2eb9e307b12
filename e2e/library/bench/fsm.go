//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

type counter struct{ n uint64 }

func (c *counter) Apply([]byte) any           { c.n++; return c.n }
func (c *counter) Snapshot(w io.Writer) error { return binary.Write(w, binary.BigEndian, c.n) }
func (c *counter) Restore(r io.Reader) error  { return binary.Read(r, binary.BigEndian, &c.n) }

func listen() (all [3]net.Listener) {
	for i := range all {
		all[i] = must(net.Listen("tcp", "127.0.0.1:0"))
	}
	return all
}

type fsmCluster []*fsm.Node

func openFSM() cluster {
	var c fsmCluster
	listeners := listen()
	for i, l := range listeners {
		c = append(c, must(fsm.Open(fsm.Config{
			ID: fsm.NodeID(i + 1), Dir: fmt.Sprint("node", i+1), Listener: l,
			Resolve:         func(id fsm.NodeID) string { return listeners[id-1].Addr().String() },
			NewStateMachine: func(fsm.GroupID) (fsm.StateMachine, error) { return &counter{}, nil },
		})))
	}
	return c
}

func (c fsmCluster) create(group uint64) {
	first := fsm.NodeID(group)
	for _, n := range c {
		must(0, n.CreateGroup(fsm.GroupID(group), []fsm.NodeID{1 + first%3, 1 + (first+1)%3, 1 + (first+2)%3}))
	}
}

func (c fsmCluster) leader(group uint64) uint64 {
	s, _ := c[0].Status(fsm.GroupID(group))
	return uint64(s.Leader)
}

func (c fsmCluster) propose(ctx context.Context, node, group uint64, command []byte) error {
	_, err := c[node-1].Propose(ctx, fsm.GroupID(group), command)
	return err
}

func (fsmCluster) asleepAfter() time.Duration { return 200 * time.Millisecond }
