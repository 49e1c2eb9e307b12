package api

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// RevisionAt knows one moment on each node: revision 10 at second 100 on n1, revision 20 at second 200 on n2, and so on.
func (s fakeStore) RevisionAt(t time.Time) (ids.Revision, time.Time) {
	if recorded := time.Unix(100*int64(s.node), 0); !recorded.After(t) {
		return 10 * ids.Revision(s.node), recorded
	}
	return 0, time.Time{}
}

// TestRevisionAt: a node answers for times that only others have recorded, although some do not respond.
func TestRevisionAt(t *testing.T) {
	withNodes(t, func(t *testing.T, c *fakeCluster) {
		for _, tc := range []struct {
			second, revision int64
			code             codes.Code
		}{
			{99, 0, codes.NotFound}, {100, 10, codes.OK}, {199, 10, codes.OK}, {500, 20, codes.OK},
			{time.Now().Unix() + 3600, 0, codes.InvalidArgument},
		} {
			for _, node := range []ids.NodeID{1, 2} {
				req := &pontoonpb.RevisionAtRequest{TimeUnixNano: tc.second * 1e9}
				resp, err := c.nodes[node].services.Admin().RevisionAt(t.Context(), req)
				if status.Code(err) != tc.code || resp.GetRevision() != tc.revision || resp.GetTimeUnixNano() != tc.revision*10e9 {
					t.Errorf("%+v at node %d: %v, %v", tc, node, resp, err)
				}
			}
		}
	})
}
