package grpcnet

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRejectionReasons: node 1 learns why node 2 rejects it, whichever of them dials.
func TestRejectionReasons(t *testing.T) {
	removed := func(cfg *Config) {
		cfg.CheckPeer = func(ids.NodeID, uint64) error { return rejection.Errorf(rejection.Removed, "reworded") }
	}
	for name, tc := range map[string]struct {
		change   func(*Config)
		dialer   int
		textOnly bool
		reason   pontoonpb.Rejection_Reason
		text     string
	}{
		"dialing":       {change: removed, reason: rejection.Removed, text: "reworded"},
		"dialed":        {change: removed, dialer: 1, reason: rejection.Removed, text: "reworded"},
		"OnRefused":     {change: removed, textOnly: true, text: "reworded"},
		"other cluster": {change: func(cfg *Config) { cfg.ClusterID = 5 }, reason: rejection.OtherCluster, text: "node 1 is of cluster "},
	} {
		t.Run(name, func(t *testing.T) {
			n, got := newNetwork(transporttest.Limits{}), make(chan error, 16)
			one, two := n.config(t, 1, 1), n.config(t, 2, 1)
			if tc.textOnly {
				one.OnRefused = func(_ ids.NodeID, text string) { got <- errors.New(text) }
			} else {
				one.OnRejected = func(_ ids.NodeID, err error) { got <- err }
			}
			tc.change(&two)
			nodes := []*Transport{join(t, one), join(t, two)}
			startAll(t, nodes...)
			_, _ = transport.Call(t.Context(), nodes[tc.dialer], ids.NodeID(2-tc.dialer), transport.MethodRange, nil)
			select {
			case err := <-got:
				if rejection.Of(err).GetReason() != tc.reason || !strings.HasPrefix(err.Error(), tc.text) {
					t.Errorf("got %v: %v, want %v: %s", rejection.Of(err), err, tc.reason, tc.text)
				}
			case <-time.After(time.Minute):
				t.Fatal("the rejection was not reported")
			}
		})
	}
}
