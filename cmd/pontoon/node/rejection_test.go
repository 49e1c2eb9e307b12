package node

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The texts that earlier releases send and match.
const (
	oldRemoved   = "pontoon: node 1 n1 was removed from the cluster"
	oldOtherDisk = "pontoon: node 1 n1 is known with disk 5 and came with disk 6"
	oldHasData   = "pontoon: member a n1 has this peer URL and data already"
)

// TestProtocolTexts pins the texts by which earlier releases recognize rejections: rewording one breaks bootstrap
// and removal in a mixed cluster. Each rejection also has its typed reason.
func TestProtocolTexts(t *testing.T) {
	n := &Node{cfg: Default()}
	urls := []string{"http://n1:2380"}
	joins := bootstrap.JoinService{Members: fixedList{nodes: []placement.NodeInfo{{ID: 10, Name: "n1", PeerURLs: urls, DiskID: 1}}}}
	_, hasData := joins.Admit(t.Context(), &pontoonpb.IntroduceRequest{PeerUrls: urls})
	_, empty := n.Introduce(t.Context(), &pontoonpb.IntroduceRequest{})
	n.id.Joined = true
	_, starting := n.Introduce(t.Context(), &pontoonpb.IntroduceRequest{})
	k := catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, Name: "n1"}}})
	register := func(disk uint64) error {
		r, _ := k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_RegisterNode{
			RegisterNode: &pontoonpb.NodeRecord{Id: 1, Name: "n1", DiskId: disk}}})
		return r.Err
	}
	if err := register(5); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		err    error
		code   codes.Code
		text   string
		reason *pontoonpb.Rejection
	}{
		{rejection.Status(codes.Unknown, removedFrom(t)), codes.Unknown, oldRemoved, &pontoonpb.Rejection{Reason: rejection.Removed}},
		{register(6), codes.FailedPrecondition, oldOtherDisk, &pontoonpb.Rejection{Reason: rejection.OtherDisk}},
		{rejection.Response(hasData), codes.FailedPrecondition, oldHasData,
			&pontoonpb.Rejection{Reason: rejection.HasData, Member: 10, MemberName: "n1"}},
		{empty, codes.Unavailable, "pontoon: ", &pontoonpb.Rejection{Reason: rejection.NoCluster}},
		{starting, codes.Unavailable, "pontoon: ", &pontoonpb.Rejection{}},
	} {
		s := status.Convert(tc.err)
		if s.Code() != tc.code || !strings.HasPrefix(s.Message(), tc.text) {
			t.Errorf("got %v, want %v and the text %q", tc.err, tc.code, tc.text)
		}
		if d := s.Details(); len(d) != 1 || !proto.Equal(d[0].(proto.Message), tc.reason) {
			t.Errorf("%v has the details %v, want %v", tc.err, d, tc.reason)
		}
	}
}

// TestActsOnRejections bootstraps a node beside a peer that rejects it, in the handshake or when it registers.
// The typed reason decides, whatever the text is.
func TestActsOnRejections(t *testing.T) {
	const removed, otherDisk = "was removed from it", "has already been bootstrapped with another disk"
	for name, tc := range map[string]struct {
		err  error
		want string
	}{
		"removed":         {rejection.Errorf(rejection.Removed, "reworded"), removed},
		"other disk":      {rejection.Errorf(rejection.OtherDisk, "reworded"), otherDisk},
		"misleading text": {rejection.Errorf(rejection.OtherDisk, oldRemoved), otherDisk},
	} {
		for _, when := range []string{"handshake", "registration"} {
			t.Run(name+" in "+when, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ms := machines(t, 3)
					if when == "handshake" {
						ms[1].startRejecting(tc.err, nil)
					} else {
						ms[1].startRejecting(nil, rejection.Status(codes.FailedPrecondition, tc.err))
					}
					ms[0].start()
					select {
					case err := <-ms[0].n.Err():
						if !strings.Contains(err.Error(), tc.want) {
							t.Errorf("got %v, want %q", err, tc.want)
						}
					case <-time.After(bootstrap.Timeout / 2):
						t.Error("the node ignores the rejection")
					}
				})
			})
		}
	}
}

// TestPassingRejections: for a while, all peers reject a node. It keeps dialing and then serves, unless it has no
// data and they are of another cluster, or they know it with another disk.
func TestPassingRejections(t *testing.T) {
	for _, tc := range []struct {
		reason     pontoonpb.Rejection_Reason
		data, ends bool
	}{
		{rejection.Other, true, false}, {rejection.OtherCluster, true, false}, {rejection.OtherDisk, true, true},
		{rejection.Other, false, false}, {rejection.OtherCluster, false, true},
	} {
		t.Run(fmt.Sprintf("%v, data %v", tc.reason, tc.data), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ms := machines(t, 3)
				var disks [3]uint64
				if tc.data {
					for _, m := range ms {
						m.start()
					}
					for _, m := range ms {
						m.ready(10 * time.Second)
					}
					for i, m := range ms {
						disks[i] = m.n.id.DiskID
						m.stop()
					}
				}
				why := rejection.Errorf(tc.reason, "rejected")
				standIns := []*simnet.Node{
					ms[1].startRejecting(why, nil, simnet.WithDisk(disks[1])), ms[2].startRejecting(why, nil, simnet.WithDisk(disks[2])),
				}
				ms[0].start()
				time.Sleep(bootstrap.Timeout / 2)
				if ended := len(ms[0].n.Err()) > 0; ended != tc.ends {
					t.Fatalf("the node has ended: %v, want %v", ended, tc.ends)
				}
				if !tc.ends {
					for i, standIn := range standIns {
						_ = standIn.Close()
						ms[i+1].start()
					}
					ms[0].ready(20 * time.Second)
				}
			})
		})
	}
}

// startRejecting runs a stand-in for a node with data. It rejects handshakes and registrations with these errors.
func (m *machine) startRejecting(handshake, registration error, opts ...simnet.JoinOption) *simnet.Node {
	b, err := NewBootstrap(m.cfg)
	if err != nil {
		m.t.Fatal(err)
	}
	peer := m.net.Join(b.Self, 1, append(opts, simnet.WithCheckPeer(func(ids.NodeID, uint64) error { return handshake }))...)
	peer.Handle(transport.MethodGreet, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) { reply(nil, nil) })
	peer.Handle(transport.MethodPlacement, func(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
		var call pontoonpb.PlacementCall
		if proto.Unmarshal(payload, &call) == nil && call.GetQuery() != nil {
			reply(proto.Marshal(&pontoonpb.PlacementReply{Nodes: []*pontoonpb.NodeRecord{{Id: uint64(b.Self), DiskId: 1}}}))
			return
		}
		reply(nil, registration)
	})
	if err := peer.Start(); err != nil {
		m.t.Fatal(err)
	}
	return peer
}

// fixedList is a member list that never changes.
type fixedList struct {
	bootstrap.MemberList
	nodes []placement.NodeInfo
}

func (l fixedList) Refresh(context.Context) (*memberlist.List, error) {
	return &memberlist.List{Nodes: l.nodes}, nil
}
