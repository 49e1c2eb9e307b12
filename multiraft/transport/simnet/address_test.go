package simnet_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestAddresses: node 1 has three processes, and each dialer reaches the first one on its list that accepts it.
func TestAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := simnet.New(simnet.Options{})
		defer n.Close()
		start := func(id ids.NodeID, address string, verdict error, known ...string) *simnet.Node {
			d := n.Join(id, 1, simnet.WithAddress(address, func(ids.NodeID) []string { return known }),
				simnet.WithCheckPeer(func(ids.NodeID, uint64) error { return verdict }))
			d.Handle(transport.MethodNode, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) { reply([]byte(address), nil) })
			if err := d.Start(); err != nil {
				t.Fatal(err)
			}
			return d
		}
		start(1, "a", nil)
		start(1, "b", nil)
		start(1, "rejects", errors.New("rejected"))
		for i, c := range []struct {
			known []string
			want  string
		}{
			{nil, ""}, {[]string{"vacant"}, ""}, {[]string{"a", "b"}, "a"}, {[]string{"vacant", "b", "a"}, "b"}, {[]string{"rejects", "b"}, "b"},
		} {
			d, got := start(ids.NodeID(2+i), "dialer", nil, c.known...), ""
			for range 2 {
				d.Go(t.Context(), 1, transport.MethodNode, nil, func(answer []byte, _ error) { got = string(answer) })
				synctest.Wait()
			}
			if got != c.want {
				t.Errorf("with the addresses %q, %q answers; want %q", c.known, got, c.want)
			}
		}
	})
}
