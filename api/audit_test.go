package api

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// bookOf lists members n1, n2, …
type bookOf struct {
	fakeBook
	members int
}

func (b bookOf) Members(context.Context, bool) (all []Member, _ error) {
	for id := 1; id <= b.members; id++ {
		all = append(all, Member{ID: ids.NodeID(id), Name: fmt.Sprint("n", id)})
	}
	return all, nil
}

// TestAudit: any node answers for all. What it cannot know it says: one node records less, one fails,
// and one does not answer.
func TestAudit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 5)
		defer c.close()
		for id, n := range c.nodes {
			level := map[ids.NodeID]audit.Level{2: audit.Changes}[id]
			if level == "" {
				level = audit.Writes
			}
			cfg := audit.Config{Level: level, FS: vfs.NewMem(), Dir: "audit", Node: fmt.Sprint("n", id)}
			log := openAuditLog(cfg)
			defer log.Close()
			n.deps.Cluster = bookOf{fakeBook{n}, 5}
			n.deps.Audit = log
			n.open(t, Config{})
			handle := clienttest.Handler(n.services.HandleNode)
			switch id {
			case 4:
				handle = func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
					reply(nil, status.Error(codes.Internal, "broken"))
				}
			case 5:
				handle = func(ids.NodeID, []byte, func([]byte, error)) {}
			}
			n.Handlers = map[router.CallKind]clienttest.Handler{router.CallNode: handle}
			log.Record(audit.Call{
				Time: time.Now(), Method: "/etcdserverpb.KV/Put", Request: put(fmt.Sprint("k", id), "v"),
				Response: &pb.PutResponse{Header: &pb.ResponseHeader{Revision: 10 - int64(id)}},
			})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		resp, err := c.nodes[3].services.Admin().Audit(ctx, &pontoonpb.AuditRequest{Method: "Put"})
		if err != nil {
			t.Fatal(err)
		}
		var keys []string
		for _, line := range resp.Lines {
			_, key, _ := strings.Cut(string(line), `{"key":"`)
			keys = append(keys, key[:2])
		}
		if got := strings.Join(keys, " "); got != "k3 k1" {
			t.Errorf("found %s, want k3 k1", got)
		}
		want := "not recorded on n2: no puts, deletes, transactions and leases, " +
			"because of --audit=changes\n" +
			"node n4 returned an error: broken\n" +
			"node n5 did not respond in time"
		if got := strings.Join(resp.Errors, "\n"); got != want {
			t.Errorf("errors\n%s\nwant\n%s", got, want)
		}
	})
}
