package admincmd

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestHeatBehindKey: a row that begins behind a key has the name of the key, without the zero byte.
func TestHeatBehindKey(t *testing.T) {
	resp := &pontoonpb.HeatResponse{
		Columns: []*pontoonpb.HeatColumn{{FromUnix: 0, ToUnix: 60}}, Heat: []float32{1, 2, 0},
		Rows: []*pontoonpb.HeatRow{{Start: []byte("greeting\x00")}, {Start: []byte("greeting1")}, {Start: []byte("greeting2")}},
	}
	if got := busiest(resp, "writes", "greet", 0, 9).Prefixes; len(got) != 1 || got[0].Prefix != "greeting" {
		t.Errorf("%+v", got)
	}
}

// TestLoginUnreachable: with a user, the reason is told as well as without.
func TestLoginUnreachable(t *testing.T) {
	got := runLine(t, "node list --user root:secret --command-timeout 300ms", testport.Addr(t))
	if !strings.Contains(got, "unreachable: dial tcp") {
		t.Error(got)
	}
}

// TestNameOfSuccessor: a node was removed, and a newer node has its name.
func TestNameOfSuccessor(t *testing.T) {
	f := newFakeCluster()
	f.nodes[3].Node.State = pontoonpb.NodeState_NODE_GONE
	f.nodes = append(f.nodes, &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: 14, Name: "n4"}})
	addr := f.serve(t)
	if got := runLine(t, "node show n4", addr); !strings.Contains(got, "n4, ID e") {
		t.Error(got)
	}
	if got := runLine(t, "node show d", addr); !strings.Contains(got, "n4, ID d") {
		t.Error(got)
	}
	if got := runLine(t, "node show n5", addr); !strings.Contains(got, "the nodes are n1, n2, n3, n4\n") {
		t.Error(got)
	}
}

func TestRangeNamed(t *testing.T) {
	for arg, want := range map[string]*pontoonpb.RangeShowRequest{
		"42":      {RangeId: 42},
		`"42"`:    {Key: []byte("42")},
		"4a":      {Key: []byte("4a")},
		`a\x00"b`: {Key: []byte("a\x00\"b")},
		`""`:      {Key: []byte{0}}, // where the first range begins
	} {
		got, err := rangeNamed(arg)
		if err != nil || got.RangeId != want.RangeId || !bytes.Equal(got.Key, want.Key) {
			t.Errorf("%s: %v, %v; want %v", arg, got, err, want)
		}
	}
}

// TestWatch: frames follow each other until Ctrl-C, even if the cluster is unreachable for a while.
func TestWatch(t *testing.T) {
	f := newFakeCluster()
	addr := f.serve(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var out cmdtest.Output
	done := make(chan error, 1)
	go func() {
		root := newRootCommand()
		root.SetArgs([]string{"node", "list", "--watch=5ms", "--endpoints=" + addr})
		root.SetOut(&out)
		root.SetErr(&out)
		done <- root.ExecuteContext(ctx)
	}()
	until := func(text string, n int) {
		t.Helper()
		for range 1000 {
			if strings.Count(out.String(), text) >= n {
				return
			}
			time.Sleep(5 * time.Millisecond)
		}
		t.Fatalf("%q does not come %d times:\n%s", text, n, out.String())
	}
	until("LEADERS", 2)
	f.mu.Lock()
	f.planErr = status.Error(codes.Unavailable, "an election")
	f.mu.Unlock()
	until("request failed: an election\n", 1)
	f.mu.Lock()
	f.planErr = nil
	f.mu.Unlock()
	until("LEADERS", strings.Count(out.String(), "LEADERS")+2)
	cancel()
	var exit *cli.ExitError
	if err := <-done; !errors.As(err, &exit) || exit.Code != cli.ExitInterrupted {
		t.Errorf("ended with %v, want the exit code after Ctrl-C", err)
	}
}

// TestHottest: only what was counted between two samples is load.
func TestHottest(t *testing.T) {
	replica := func(node uint64, writes, reads int64) *pontoonpb.ReplicaStatus {
		return &pontoonpb.ReplicaStatus{Node: node, Replica: node, Load: &pontoonpb.RangeLoad{Writes: writes, Reads: reads}}
	}
	info := func(id uint64, replicas ...*pontoonpb.ReplicaStatus) *pontoonpb.RangeInfo {
		return &pontoonpb.RangeInfo{Range: &pontoonpb.Descriptor{Id: id}, Leader: 1, Replicas: replicas}
	}
	before := &pontoonpb.RangeListResponse{Ranges: []*pontoonpb.RangeInfo{
		info(3, replica(1, 100, 10), replica(2, 0, 10)), info(4, replica(1, 0, 0)), info(5, replica(1, 7, 7))}}
	after := &pontoonpb.RangeListResponse{Ranges: []*pontoonpb.RangeInfo{
		info(3, replica(1, 200, 10), replica(2, 0, 30), replica(3, 1000, 1000)), info(4, replica(1, 400, 0)),
		info(5, replica(1, 7, 7)), info(6, replica(1, 50, 50))}}
	a, load := &cli.Conn{}, ratesBetween(before, after, 2*time.Second)
	got := hottest(a, after, load, 20).Ranges
	if len(got) != 2 || got[0].ID != 4 || got[0].WriteRate != 200 || got[1].ID != 3 || got[1].WriteRate != 50 || got[1].ReadRate != 10 {
		t.Errorf("%+v", got)
	}
	if got := hottest(a, after, load, 1).Ranges; len(got) != 1 || got[0].ID != 4 {
		t.Errorf("the hottest: %+v", got)
	}
}

// TestCompletion asks for completions in the way of the shells' scripts.
func TestCompletion(t *testing.T) {
	addr := newFakeCluster().serve(t)
	for _, tc := range []struct{ args, want string }{
		{"range show|", "3\tfrom \"\" to \"m\""},
		{"range show|3|", ""},
		{"range transfer-leader|3|--to|", "n2\tb"},
		{"node drain|n", "n4\td"},
		{"balance pause|hot|re", "repair"},
		{"balance settings|sp", "splitBytes="},
		{"node list|-o|", "yaml"},
		{"job cancel|", ""},
	} {
		words := strings.Split(tc.args, "|")
		args := append([]string{cobraComplete}, strings.Fields(words[0])...)
		args = append(append(args, "--endpoints="+addr), words[1:]...)
		var out, errs strings.Builder
		if code := run(args, strings.NewReader(""), &out, &errs); code != 0 {
			t.Errorf("%s: code %d: %s", tc.args, code, errs.String())
		}
		offered := out.String()[:strings.LastIndex(out.String(), ":")]
		if tc.want == "" && offered != "" || !strings.Contains(offered, tc.want) {
			t.Errorf("%s: %q is offered, want %q", tc.args, offered, tc.want)
		}
	}
}

const cobraComplete = "__complete"
