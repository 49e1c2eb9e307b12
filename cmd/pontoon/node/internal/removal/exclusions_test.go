package removal

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/mesh"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// oneValue is a Store whose writes fail while err is set.
type oneValue struct {
	value []byte
	err   error
}

func (s *oneValue) GetNodeValue(string) ([]byte, bool, error) { return s.value, s.value != nil, nil }

func (s *oneValue) SetNodeValue(_ string, value []byte) error {
	if s.err == nil {
		s.value = value
	}
	return s.err
}

func mustOpen(t *testing.T, store Store, net transport.Transport) *Exclusions {
	t.Helper()
	e, err := OpenExclusions(store, net)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func TestExclusionsAreDurable(t *testing.T) {
	store := &oneValue{err: errors.New("disk full")}
	e := mustOpen(t, store, nil)
	if err := e.Add([]ids.NodeID{5}); !errors.Is(err, store.err) {
		t.Fatalf("a failed write returns %v", err)
	}
	store.err = nil
	if err := errors.Join(e.Add([]ids.NodeID{3, 1}), e.Add([]ids.NodeID{5, 3})); err != nil {
		t.Fatal(err)
	}
	reopened := mustOpen(t, store, nil)
	for node := range ids.NodeID(7) {
		if want := node%2 == 1; e.Has(node) != want || reopened.Has(node) != want {
			t.Errorf("node %v is excluded: %t, after a restart: %t", node, e.Has(node), reopened.Has(node))
		}
	}
}

func TestExclusionDropsPendingResponses(t *testing.T) {
	for _, disconnects := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			net := simnet.New(simnet.Options{})
			defer net.Close()
			var direct mesh.Direct = net.Join(1, 1)
			if !disconnects {
				direct = struct{ mesh.Direct }{direct}
			}
			e := mustOpen(t, &oneValue{}, direct)
			member, removed := NewGate(direct, e.Has, nil, nil), net.Join(2, 1)
			member.Handle(transport.MethodRange, func(from ids.NodeID, _ []byte, reply func([]byte, error)) {
				reply(nil, e.Add([]ids.NodeID{from}))
			})
			if err := errors.Join(member.Start(), removed.Start()); err != nil {
				t.Fatal(err)
			}
			if _, err := transport.Call(t.Context(), removed, 1, transport.MethodRange, nil); err == nil || !e.Has(2) {
				t.Errorf("disconnects=%t: the call returns %v; excluded: %t", disconnects, err, e.Has(2))
			}
		})
	}
}
