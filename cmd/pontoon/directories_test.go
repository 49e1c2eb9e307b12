package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// TestTenantListsItsOwnHistory: a listing at a revision must not show the keys of a tenant's predecessor.
func TestTenantListsItsOwnHistory(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		predecessor := h.as("blue").put("secret", "v")
		h.delete("blue")
		h.create("blue")
		blue := h.as("blue")
		blue.put("a:1", "v")
		first := blue.put("b", "value")
		blue.put("c", "v")
		admin := pontoonpb.NewAdminClient(blue.cli.ActiveConnection())

		page, err := admin.Keys(t.Context(), &pontoonpb.KeysRequest{Separator: []byte(":"), Revision: first, SkipEstimates: true})
		want := &pontoonpb.KeysResponse{Separator: []byte(":"), Revision: first, Children: []*pontoonpb.KeyChild{
			{Key: []byte("a:"), Directory: true}, {Key: []byte("b"), Bytes: 5, ModRevision: first},
		}}
		if !proto.Equal(page, want) {
			t.Errorf("got %v, %v, want %v", page, err, want)
		}
		if page, err := admin.Keys(t.Context(), &pontoonpb.KeysRequest{Revision: predecessor}); !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			t.Errorf("before the tenant's start: %v, %v", page, err)
		}
		blue.run(0, "keys du --estimate", `"" +~3 `)

		revisionAt := func(at time.Time) (*pontoonpb.RevisionAtResponse, error) {
			return admin.RevisionAt(t.Context(), &pontoonpb.RevisionAtRequest{TimeUnixNano: at.UnixNano()})
		}
		now := time.Now()
		found, err := revisionAt(now)
		for ; status.Code(err) == codes.NotFound; time.Sleep(50 * time.Millisecond) { // until the node has looked once
			now = time.Now()
			found, err = revisionAt(now)
		}
		if err != nil || found.Revision > found.Header.Revision || found.TimeUnixNano > now.UnixNano() {
			t.Errorf("the revision at %v is %v, %v", now, found, err)
		}
		for offset, want := range map[time.Duration]codes.Code{-time.Hour: codes.NotFound, time.Hour: codes.InvalidArgument} {
			if _, err := revisionAt(now.Add(offset)); status.Code(err) != want {
				t.Errorf("%v from now: %v", offset, err)
			}
		}
	})
}

func TestEstimateAndPresplitByData(t *testing.T) {
	t.Parallel()
	d := startDev(t, "--nodes=1", "--splits=/app/big/k0500")
	defer d.Stop(t)
	h := tenantHost{&backupRun{t, d.Client(t)}, t.TempDir()}
	var puts []clientv3.Op
	for i := range 4000 {
		puts = append(puts, clientv3.OpPut(fmt.Sprintf("/app/big/k%04d", i), strings.Repeat("v", 1000)))
	}
	for batch := range slices.Chunk(puts, 100) {
		h.must(h.cli.Txn(t.Context()).Then(batch...).Commit())
	}
	h.put("/app/small/a", "v")
	h.put("/app/small/deleted", strings.Repeat("v", 100_000))
	h.must(h.cli.Delete(t.Context(), "/app/small/deleted"))
	decode := func(to any, args string) {
		t.Helper()
		var out, errs strings.Builder
		code := run(strings.Fields(args+" -o json --endpoints="+h.cli.Endpoints()[0]), strings.NewReader(""), &out, &errs)
		if err := json.Unmarshal([]byte(out.String()), to); code != 0 || err != nil {
			t.Fatalf("%s: exit code %d, %v\n%s%s", args, code, err, &out, &errs)
		}
	}

	type row struct {
		Prefix      string
		Keys, Bytes int
	}
	var exact, estimate struct {
		Estimated   bool
		Directories []row
	}
	decode(&exact, "keys du --depth 2")
	decode(&estimate, "keys du --depth 2 --estimate")
	similar := func(a, b row) bool {
		return a.Prefix == b.Prefix && a.Keys == b.Keys && b.Bytes >= a.Bytes && b.Bytes <= a.Bytes+50*a.Keys
	}
	if exact.Estimated || !estimate.Estimated || !slices.EqualFunc(exact.Directories, estimate.Directories, similar) {
		t.Errorf("the estimate %+v differs from %+v", estimate, exact)
	}
	h.says(`(?s)/app/big/ +~4,000 .*1 smaller directory`, 0, "keys", "du", "/app/", "--estimate", "-n", "1")
	h.says("more than 2000 entries", 0, "keys", "du", "/app/big/", "--estimate")
	h.does(2, "keys", "du", "--estimate", "--revision=1")

	h.says("all 4000 keys .* one of its ranges", 0, "range", "presplit", "/app/big/", "--ranges=4", "--dry-run")
	if said := h.does(0, "range", "presplit", "/app/big/k", "--ranges=4", "--alphabet=digits", "--dry-run"); strings.Contains(said, "one of its ranges") {
		t.Errorf("a warning about keys that are divided:\n%s", said)
	}
	h.says("cannot divide 1 key", 1, "range", "presplit", "/app/small/", "--ranges=2", "--by-data", "--yes")
	var split struct{ SplitKeys []struct{ Key string } }
	decode(&split, "range presplit /app/big/ --ranges 4 --by-data --yes --no-wait")
	if got := fmt.Sprint(split.SplitKeys); got != "[{/app/big/k1000} {/app/big/k2000} {/app/big/k3000}]" {
		t.Errorf("split at %s", got)
	}
	h.says("/app/big/k3000", 0, "range", "list", "-o", "wide")
}
