package node

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const secret = "classified"

func checkNoSecret(t *testing.T, resp proto.Message, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	raw, _ := proto.Marshal(resp)
	if text := string(raw); strings.Contains(text, secret) || strings.Contains(text, hex.EncodeToString([]byte(secret))) {
		t.Errorf("a viewer gets %v", resp)
	}
}

// TestViewer: a viewer sees all ranges, page by page, but none of their keys.
func TestViewer(t *testing.T) {
	w, ctx := startWithUsers(t, "alice"), t.Context()
	if _, err := w.root.RoleAdd(ctx, auth.ViewerRole); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("adding the built-in role: %v", err)
	}
	if _, err := w.root.UserGrantRole(ctx, "alice", auth.ViewerRole); err != nil {
		t.Fatal(err)
	}
	if list, err := w.root.RoleList(ctx); err != nil || !slices.Equal(list.Roles, []string{"alice"}) {
		t.Errorf("roles: %v, %v", list, err)
	}
	root := pontoonpb.NewAdminClient(w.root.ActiveConnection())
	for _, key := range []string{secret + "/12345", secret + "/54321"} {
		if _, err := root.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte(key)}); err != nil {
			t.Fatal(err)
		}
	}
	viewer := pontoonpb.NewAdminClient(w.client("alice", "secret of alice").ActiveConnection())
	check := func(resp proto.Message, err error) { t.Helper(); checkNoSecret(t, resp, err) }
	check(viewer.Overview(ctx, &pontoonpb.OverviewRequest{}))
	check(viewer.RangeList(ctx, &pontoonpb.RangeListRequest{}))
	check(viewer.Memory(ctx, &pontoonpb.MemoryRequest{Node: uint64(w.n.id.Node)}))
	const ranges = 5 // placement, leases, and three of user keys
	var seen []uint64
	for end := time.Now().Add(20 * time.Second); len(seen) < ranges && time.Now().Before(end); {
		seen = nil // the overview may not have the splits yet
		for q := (&pontoonpb.RangesRequest{Search: w.n.cfg.Name, Limit: 1}); len(seen) <= ranges; {
			page, err := viewer.Ranges(ctx, q)
			check(page, err)
			id := page.Ranges[0].Range.Id
			check(viewer.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: id}))
			check(viewer.Plan(ctx, &pontoonpb.PlanQuery{RangeId: id}))
			check(viewer.Plan(ctx, &pontoonpb.PlanQuery{RangeId: id, History: true}))
			check(viewer.Plan(ctx, &pontoonpb.PlanQuery{History: true}))
			if seen, q.After = append(seen, id), page.Next; q.After == "" {
				break
			}
		}
	}
	if slices.Sort(seen); len(seen) != ranges || len(slices.Compact(seen)) != ranges {
		t.Errorf("the pages have ranges %v", seen)
	}
	for _, id := range seen { // the boundaries have these digits too
		page, err := viewer.Ranges(ctx, &pontoonpb.RangesRequest{Search: fmt.Sprint(id)})
		if check(page, err); page.Total != 1 || page.Ranges[0].Range.Id != id {
			t.Errorf("a search for range %d finds %v", id, page)
		}
	}
	if _, err := viewer.Ranges(ctx, &pontoonpb.RangesRequest{Search: "c"}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a search by key: %v", err)
	}
}

// TestViewerOfLostRange: the overview names the keys of an unavailable range, in words that the guard must know.
func TestViewerOfLostRange(t *testing.T) {
	d := &ids.Descriptor{
		ID: 3, Span: ids.UserSpan([]byte(secret+"/"), []byte(secret+"0")),
		Replicas: []ids.ReplicaDesc{{Node: 1}},
	}
	full := overview.Make(&overview.State{
		Leader: 1,
		Nodes:  []overview.Node{{Record: &pontoonpb.NodeRecord{Id: 1}, Silent: time.Hour}},
		Cluster: &balancer.Cluster{
			Nodes: []balancer.Node{{ID: 1, Silent: time.Hour}}, Ranges: []balancer.Range{{Desc: d}},
		},
	}, nil)
	if !strings.Contains(full.String(), secret) {
		t.Fatalf("the overview names no keys: %v", full)
	}
	users := guardtest.New(t)
	users.User("viewer", auth.ViewerRole)
	users.Enable()
	store, tokens := users.Node(), guardtest.Tokens(t)
	token, err := tokens.Issue(store.Follow(), "viewer")
	if err != nil {
		t.Fatal(err)
	}
	g := guard.New(guard.Config{Store: store, Tokens: tokens, Timeout: time.Minute})
	defer g.Close()
	got, err := g.Unary(metadata.NewIncomingContext(t.Context(), metadata.Pairs("token", token)),
		guard.RuleOf(pontoonpb.Admin_Overview_FullMethodName), &pontoonpb.OverviewRequest{},
		func(context.Context, any) (any, error) { return full, nil })
	resp, _ := got.(proto.Message)
	checkNoSecret(t, resp, err)
}
