package grpcnet

import (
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
		change func(*Config)
		dialer int
		reason pontoonpb.Rejection_Reason
		text   string
	}{
		"dialing":       {change: removed, reason: rejection.Removed, text: "reworded"},
		"dialed":        {change: removed, dialer: 1, reason: rejection.Removed, text: "reworded"},
		"other cluster": {change: func(cfg *Config) { cfg.ClusterID = 5 }, reason: rejection.OtherCluster, text: "node 1 is of cluster "},
	} {
		t.Run(name, func(t *testing.T) {
			n, got := newNetwork(transporttest.Limits{}), make(chan error, 16)
			one, two := n.config(t, 1, 1), n.config(t, 2, 1)
			one.OnRejected = func(_ ids.NodeID, err error) { got <- err }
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

// actedOn has the phrases by which old releases classify a rejection. They may then take themselves for removed.
var actedOn = []string{
	"was removed from the cluster", "is known with disk", " is of cluster ", " has this peer URL and data already",
	"by pontoon range recover", "pontoon: ", " has a new data directory",
}

// TestOlderReleases: a peer before 0.9.0 is rejected with the remedy, in words that it does not act on.
func TestOlderReleases(t *testing.T) {
	for _, tc := range []struct {
		version  string // programs that embed Pontoon report their own, or none
		protocol uint32
		rejected bool
	}{
		{"0.3.0", 0, true},
		{"0.4.0", 1, true},
		{"9.0.0", 1, true},
		{"0.5.0", 2, true},
		{"0.6.0", 3, true},
		{"0.7.0", 4, true},
		{"0.8.0", 5, true},
		{"0.9.0", 6, false},
		{"0.2.0", protocol, false},
		{"", protocol + 1, false},
	} {
		cfg := newNetwork(transporttest.Limits{}).config(t, 1, 1)
		err := join(t, cfg).judge(&pontoonpb.Hello{
			ClusterId: cfg.ClusterID, NodeId: 2, ToNodeId: 1, Version: tc.version, Protocol: tc.protocol,
		}, 0, "")
		if (err != nil) != tc.rejected {
			t.Errorf("%+v: got %v", tc, err)
		}
		if err == nil {
			continue
		}
		if !strings.Contains(err.Error(), "finish-upgrade") || !rejection.Is(err, rejection.Other) {
			t.Errorf("%+v: %q has the reason %v", tc, err, rejection.Of(err))
		}
		for _, phrase := range actedOn {
			if strings.Contains(err.Error(), phrase) {
				t.Errorf("%+v: %q contains %q", tc, err, phrase)
			}
		}
	}
}

// TestOutdated: the verdict is that of the latest hello, and is kept only for nodes of the cluster.
func TestOutdated(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	cfg := n.config(t, 1, 1)
	other := n.config(t, 2, 1)
	defer other.Listener.Close()
	tr := join(t, cfg)
	startAll(t, tr)
	const stranger = 99
	for _, tc := range []struct {
		node, incarnation uint64
		protocol          uint32
		want              uint64
	}{
		{node: 2, incarnation: 4, protocol: protocolMin - 1, want: 4},
		{node: 2, incarnation: 5, protocol: protocolMin - 1, want: 5},
		{node: 2, incarnation: 6, protocol: protocolMin},
		{node: stranger, incarnation: 1, protocol: protocolMin - 1},
	} {
		hello := &pontoonpb.Hello{
			ClusterId: cfg.ClusterID, NodeId: tc.node, ToNodeId: 1, Incarnation: tc.incarnation, Protocol: tc.protocol,
		}
		_ = tr.judge(hello, 0, "") // TestOlderReleases checks the error
		if got := tr.Outdated(ids.NodeID(tc.node)); got != tc.want {
			t.Errorf("%+v: got %d", tc, got)
		}
	}
}
