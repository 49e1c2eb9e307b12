package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestCheckForce(t *testing.T) {
	const ownURL = "http://n1:2380"
	for name, tc := range map[string]struct {
		// peers has a letter for each node after the first: q has quorum, r runs without quorum, f belongs to a foreign
		// cluster, e is empty, and - is down.
		peers   string
		voters  int
		url     string
		refused bool
	}{
		"healthy":                       {"qq", 3, ownURL, true},
		"the peer needs this member":    {"r", 2, ownURL, true},
		"a learner":                     {"r", 1, ownURL, true},
		"the voters have changed":       {"--q", 3, ownURL, true},
		"all are down":                  {"--", 3, ownURL, false},
		"a learner is down":             {"-", 1, ownURL, false},
		"two of five survive":           {"r---", 5, ownURL, false},
		"others are at their addresses": {"fe", 3, ownURL, false},
		"a drill":                       {"qq", 3, "http://drill:2380", false},
	} {
		members, states := &memberlist.List{}, map[string]rune{}
		for i, state := range "-" + tc.peers {
			id, url := ids.NodeID(i+1), fmt.Sprintf("http://n%d:2380", i+1)
			members.Nodes = append(members.Nodes, placement.NodeInfo{ID: id, PeerURLs: []string{url}})
			states[url] = state
			if i < tc.voters {
				members.Voters = append(members.Voters, id)
			}
		}
		c := &Config{PeerURLs: []string{tc.url}}
		c.Dialer.Override = func(_ context.Context, url string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			if tc.url != ownURL {
				t.Errorf("%s contacts %s", name, url)
			}
			switch state := states[url]; {
			case strings.ContainsRune("qr", state) && req.Disk != 0:
				return nil, status.Error(codes.FailedPrecondition, "it has another disk")
			case strings.ContainsRune("qf", state):
				return &pontoonpb.Introduction{}, nil
			case state == 'e':
				return nil, ErrNoCluster
			}
			return nil, errors.New("no response")
		}
		if err := c.CheckForce(t.Context(), Identity{Node: 1}, members); (err != nil) != tc.refused {
			t.Errorf("%s: got %v, want a refusal: %v", name, err, tc.refused)
		}
	}
}
