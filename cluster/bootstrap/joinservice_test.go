package bootstrap

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// memoryList is a MemberList whose linearizable reads fail with err.
type memoryList struct {
	nodes  []placement.NodeInfo
	voters []ids.NodeID
	err    error
}

func (l *memoryList) List() *memberlist.List {
	return &memberlist.List{Nodes: l.nodes, Voters: l.voters}
}
func (l *memoryList) Refresh(context.Context) (*memberlist.List, error) { return l.List(), l.err }
func (l *memoryList) Encoded() []byte                                   { return []byte(`{"index":9}`) }

func (l *memoryList) add(_ context.Context, m placement.NodeInfo) error {
	l.nodes = append(l.nodes, m)
	return nil
}

// TestJoin connects Join to a JoinService whose cluster has the running member n1, and n2 from `member add`.
func TestJoin(t *testing.T) {
	for name, tc := range map[string]struct {
		name, url   string
		join, voter bool
		members     int
		want        string
	}{
		"added member":   {name: "n2", url: "http://n2", voter: true, members: 2},
		"with --join":    {name: "n3", url: "http://n3", join: true, members: 3},
		"without --join": {name: "n3", url: "http://n3", want: "add it first"},
		"name in use":    {name: "n1", url: "http://n3", join: true, want: "n1"},
		"unannounced":    {name: "n4", url: "http://n4", join: true, want: "not announced"},
		"lost disk":      {name: "n1", url: "http://n1", join: true, want: "and data already"},
	} {
		t.Run(name, func(t *testing.T) {
			members := &memoryList{voters: []ids.NodeID{1}, nodes: []placement.NodeInfo{
				{ID: 1, Name: "n1", PeerURLs: []string{"http://n1"}, DiskID: 5}, {ID: 2, PeerURLs: []string{"http://n2"}},
			}}
			s := &JoinService{
				Self: Identity{Node: 1, ClusterID: 7, Layout: 3}, Members: members, Add: members.add,
				Consent: Consent{TokenRequired: tokenRequired(false, nil)},
				BeforeAdd: func(_ context.Context, peerURLs []string) error {
					if peerURLs[0] == "http://n4" {
						return status.Error(codes.PermissionDenied, "not announced")
					}
					return nil
				},
			}
			c := &Config{Name: tc.name, PeerURLs: []string{tc.url}, InitialCluster: []Member{{Name: "peer", PeerURLs: []string{"http://n1"}}}}
			if tc.join {
				c.Join = []string{"http://n1"}
			}
			c.Dialer.Override = func(ctx context.Context, _ string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
				return s.Admit(ctx, req)
			}
			id, err := Join(t.Context(), c)
			if tc.want != "" {
				wantError(t, err, tc.want)
			} else if err != nil || id.ClusterID != 7 || id.Layout != 3 || len(id.Members) != tc.members ||
				id.Node != id.Members[tc.members-1].ID || id.AddedAsVoter != tc.voter || id.List.Index != 9 {
				t.Errorf("%+v, %v", id, err)
			}
		})
	}
}

func TestAdmitWithoutQuorum(t *testing.T) {
	s := &JoinService{
		Members: &memoryList{err: exchange.ErrNoSequencer, voters: []ids.NodeID{1, 2}, nodes: []placement.NodeInfo{
			{ID: 1, PeerURLs: []string{"http://wiped"}, DiskID: 5},
			{ID: 2, PeerURLs: []string{"http://voter"}},
			{ID: 3, PeerURLs: []string{"http://added"}},
		}},
	}
	for host, want := range map[string]codes.Code{
		"wiped": codes.FailedPrecondition, "voter": codes.OK, "added": codes.Unavailable, "new": codes.Unavailable,
	} {
		_, err := s.Admit(t.Context(), &pontoonpb.IntroduceRequest{PeerUrls: []string{"http://" + host}, Add: true})
		if status.Code(err) != want {
			t.Errorf("%s: got %v, want %v", host, err, want)
		}
	}
}
