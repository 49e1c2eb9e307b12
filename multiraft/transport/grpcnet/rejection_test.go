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

// TestOlderReleases: a peer before 0.3.0 is rejected with the remedy, in words that it does not act on.
func TestOlderReleases(t *testing.T) {
	for _, tc := range []struct {
		peer                       string
		protocol                   uint32
		grpcOnly, embeds, rejected bool
	}{
		{grpcOnly: true, rejected: true},
		{peer: "0.1.0-dev", rejected: true},
		{peer: "0.1.0-dev+9a48ee3", rejected: true},
		{peer: "0.2.0", rejected: true},
		{peer: "0.2.0+0123abc-dirty", rejected: true},
		{peer: "0.3.0"},
		{peer: "0.3.0+3423e6a"},
		{peer: "0.2.0+daeb9e6", protocol: protocol},
		{peer: "9.0.0", protocol: protocol + 1},
		// Programs that embed Pontoon report their own versions, or none.
		{},
		{peer: "0.2.01"},
		{embeds: true},
		{embeds: true, peer: "0.2.0"},
		{embeds: true, peer: "0.1.0-dev+0123abc"},
		{embeds: true, peer: "0.2.0+daeb9e6f00", rejected: true},
		{embeds: true, grpcOnly: true, rejected: true},
	} {
		cfg := newNetwork(transporttest.Limits{}).config(t, 1, 1)
		own := join(t, cfg)
		if own.command || own.hello(2, 0, nil).GetProtocol() == 0 {
			t.Fatal("a test must count as a program that embeds Pontoon, and send a protocol number")
		}
		own.command = !tc.embeds
		err := own.judge(&pontoonpb.Hello{
			ClusterId: cfg.ClusterID, NodeId: 2, ToNodeId: 1, Version: tc.peer, Protocol: tc.protocol, PlainFrames: !tc.grpcOnly,
		}, 0, "")
		if (err != nil) != tc.rejected {
			t.Errorf("%+v: got %v", tc, err)
		}
		if err == nil {
			continue
		}
		byText := rejection.Of(errors.New(err.Error()))
		if !strings.Contains(err.Error(), "finish-upgrade") || !rejection.Is(err, rejection.Other) || byText != nil {
			t.Errorf("%+v: %q has the reason %v, and by its text %v", tc, err, rejection.Of(err), byText)
		}
	}
}
