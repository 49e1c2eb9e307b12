package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// atLine is a command's output. It calls do when the command prints a text that begins with start.
type atLine struct {
	start string
	do    func()
	text  strings.Builder
}

func (a *atLine) Write(text []byte) (int, error) {
	if strings.HasPrefix(string(text), a.start) {
		a.do()
	}
	return a.text.Write(text)
}

func (h tenantHost) wantUnder(prefix, want string) {
	h.t.Helper()
	if got := strings.TrimSpace(h.state(prefix)); got != want {
		h.t.Errorf("%s has %q, want %q", prefix, got, want)
	}
}

func (h tenantHost) remove(prefix string) {
	h.t.Helper()
	h.must(h.cli.Delete(h.t.Context(), prefix, clientv3.WithPrefix()))
}

// rerun runs a command that another has printed.
func (h tenantHost) rerun(args []string, want int) {
	h.t.Helper()
	if code := run(append(args, "--password=pw", "--yes"), strings.NewReader(""), h.t.Output(), h.t.Output()); code != want {
		h.t.Errorf("%q exited with %d, want %d", args, code, want)
	}
}

func TestOutputNamesNoFileByFormat(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		revision := h.put("/a/1", "one")
		h.run(0, "keys dump /a/ --output json", `"value":"one"`)
		h.run(2, "keys dump /a/ --out -", "standard output")
		h.run(2, "keys dump /a/ --output jsonl", "use --out")
		h.run(0, "keys dump /a/ --output $DIR/f", "Dumped 1 key")
		h.run(0, "backup create $DIR/b", "")
		h.run(2, "backup restore $DIR/b --out -", "standard output")
		h.remove("/a/")
		for line, field := range map[string]string{
			"keys dump /a/ --from $DIR/b --out $DIR/g -o json":  "revision",
			"backup restore $DIR/b --out $DIR/db --output json": "revision",
			"backup restore $DIR/b --prefix /a/ -y -o json":     "sourceRevision",
		} {
			args := strings.Fields(strings.ReplaceAll(line, "$DIR", h.dir) + " --user=root:pw --endpoints " + h.cli.Endpoints()[0])
			var out strings.Builder
			var result map[string]any
			code := run(args, strings.NewReader(""), &out, t.Output())
			if err := json.Unmarshal([]byte(out.String()), &result); code != 0 || err != nil || result[field] != float64(revision) {
				t.Errorf("%s exited with %d: %v\n%s", line, code, err, &out)
			}
		}
		for _, name := range []string{"json", "jsonl", "-"} {
			if os.Remove(name) == nil {
				t.Errorf("a file named %s was written", name)
			}
		}
	})
}

func TestUndoIsOfferedOnlyIfItWorks(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		compact := func() { h.must(h.cli.Compact(t.Context(), h.put("/other", ""))) }
		h.put("/a/1", "one")
		for _, out := range []*atLine{
			{start: "If this command is interrupted", do: func() { h.wantUnder("/a/", "/a/1=one") }},
			{start: "Will delete", do: compact}, // a later revision still has the keys
		} {
			h.keys("", out, "rm", "/a/", "--yes")
			h.wantUnder("/a/", "")
			h.rerun(cmdtest.Paste(t, out.text.String())[0], 0)
			h.wantUnder("/a/", "/a/1=one")
		}

		var loaded strings.Builder
		h.keys(`{"key":"/a/1","value":"new"}`+"\n"+`{"key":"/a/2","value":"new"}`, &loaded, "load", "/a/", "-", "--overwrite", "--yes")
		h.rerun(cmdtest.Paste(t, loaded.String())[0], 0)
		h.wantUnder("/a/", "/a/1=one")

		var stdout strings.Builder
		stderr := &atLine{start: "If this command is interrupted", do: compact}
		args := []string{"keys", "rm", "/a/", "--yes", "-o", "json", "--user=root:pw", "--endpoints", h.cli.Endpoints()[0]}
		run(args, strings.NewReader(""), &stdout, stderr)
		if strings.Contains(stdout.String(), "undo") || !strings.Contains(stderr.text.String(), "only a backup can undo") {
			t.Errorf("after a compaction:\n%s%s", &stderr.text, &stdout)
		}
	})
}

func TestWriteIsDeniedBeforeItBegins(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		ctx := t.Context()
		h.must(h.cli.RoleAdd(ctx, "cart"))
		h.must(h.cli.RoleGrantPermission(ctx, "cart", "/shop/", "/shop0", clientv3.PermissionType(clientv3.PermRead)))
		for _, dir := range []string{"/shop/cart", "/shop/wishes"} {
			h.must(h.cli.RoleGrantPermission(ctx, "cart", dir+"/", dir+"0", clientv3.PermissionType(clientv3.PermWrite)))
			h.put(dir+"/1", "v")
		}
		h.must(h.cli.UserAdd(ctx, "cart", "pw"))
		h.must(h.cli.UserGrantRole(ctx, "cart", "cart"))
		h.put("/shop/stock/1", "v")
		cart := h.as("cart")
		cart.run(1, "keys rm /shop/ --dry-run", "permission denied")
		cart.run(1, "keys rm /shop/ --yes --rate 10", "permission denied")
		h.wantUnder("/shop/", "/shop/cart/1=v /shop/stock/1=v /shop/wishes/1=v")
		h.remove("/shop/stock/")
		cart.run(0, "keys rm /shop/ --yes", "Deleted 2 keys")
	})
}

func TestLargeValueStopsNoOtherKey(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		const limit = 1536 << 10
		key := "/a/" + strings.Repeat("k", 90)
		line := func(key string, size int) string {
			return fmt.Sprintf(`{"key":%q,"value":%q}`+"\n", key, strings.Repeat("x", size))
		}
		h.writeFile("f", line(key, limit-100)+line("/a/z", 1))
		h.run(1, "keys load /a/ $DIR/f --dry-run", `failed to write "/a/kkk.*--max-request-bytes`)
		h.run(1, "keys load /a/ $DIR/f --yes", `(?s)Created 1 key.*failed to write "/a/kkk`)
		largest := h.put(key, strings.Repeat("x", limit-128))
		h.remove("/a/")
		h.run(0, fmt.Sprint("keys undo /a/ --yes --to ", largest), "Created 2 keys")
	})
}

func TestDumpSparesOtherTenants(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "c1 c10", func(h tenantHost) {
		h.put("/c10/secret", "green")
		old := fmt.Sprint(" --revision ", h.put("/c1/secret", "red"))
		h.run(0, "backup create $DIR/b", "")
		for _, from := range []string{"", " --from $DIR/b"} {
			h.run(1, "keys dump /c1"+from, `\A[^{]*ambiguous prefix`)
			h.run(0, "keys dump /c1 --force"+from, "Dumped 2 keys")
			h.run(0, "keys dump /c1/"+from, "Dumped 1 key")
			h.run(0, "keys dump sec --tenant c1"+from, `{"key":"secret","value":"red"`)
		}
		plain := h.addPlainUser()
		plain.run(1, "keys dump /c1", `"red".*\nINCOMPLETE.*\n.*ambiguous prefix.*"/c10/"`)
		plain.run(0, "keys dump /c1 --force", "Dumped 2 keys")
		plain.run(0, "keys dump /c10", "Dumped 1 key")
		plain.run(0, "keys dump /c10/sec", "Dumped 1 key")
		h.delete("c1")
		h.run(1, "keys dump /c1"+old, `\A[^{]*ambiguous prefix.*tenant c10`)
		h.create("c1")
		h.run(1, "keys dump /c1/"+old, "predates tenant c1.*--force")
		h.run(0, "keys dump /c1/ --force"+old, "Dumped 1 key")
		h.run(0, "keys dump /c10/"+old, "Dumped 1 key")
		h.delete("c1")
		h.delete("c10")
		h.run(1, "keys dump /c1"+old, `ambiguous prefix.*"/c10/"`)
	})
}

func TestKeysDoWhatTheirPreviewSays(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.put("pontoon:adopt/lease/a", "record")
		h.put("z", "")
		h.run(0, `keys dump ""`, `(?s)Dumped 1 key.*own records`)
		h.run(0, "keys dump pontoon:adopt/", "Dumped 1 key")

		h.writeFile("secrets", `{"key":"/registry/a","value":"k8s:enc:aesgcm:v1:key1:"}`)
		h.run(1, "keys load /copy/ $DIR/secrets --rename-from /registry/ --yes", "line 1: .*encrypted by Kubernetes")
		h.run(0, "keys load /copy/ $DIR/secrets --rename-from /registry/ --dry-run --allow-encrypted", "Will create 1 key")
		h.run(0, "keys load /registry/ $DIR/secrets --tenant blue --dry-run", "Will create 1 key")
		h.run(1, "keys load /registry/ $DIR/secrets --if-unchanged --yes", "line 1: missing or invalid modRevision")
		h.run(2, "keys load /registry/ $DIR/secrets --conflicts $DIR/secrets --yes", "would replace the input")
		h.writeFile("etcdctl", `{"key":"L2EvMQ==","value":"dg=="}`)
		h.run(1, "keys load /a/ $DIR/etcdctl --yes", "keyBase64 and valueBase64")

		for i := range 11 {
			h.put(fmt.Sprint("/shop/", i), "")
		}
		h.put("/shopping/1", "")
		h.run(0, "keys rm /shop --dry-run", `11 keys in "/shop/"\n  1 key in "/shopping/"\n`)

		before := h.put("/config/database", "primary")
		h.run(0, "backup create $DIR/b", "")
		h.put("/config/database", "registration", clientv3.WithLease(h.grant()))
		h.run(3, fmt.Sprint("keys undo /config/ --overwrite --delete --yes --to ", before), `"/config/database" \(leased\)`)
		h.run(3, "backup restore $DIR/b --prefix /config/ --yes --conflicts $DIR/again", `"/config/database" \(leased\)`)
		if again, _ := os.ReadFile(filepath.Join(h.dir, "again")); !strings.Contains(string(again), `"value":"registration","lease"`) {
			t.Errorf("--conflicts has %s", again)
		}
	})
}

func TestResumeRevivesNoDeletedKey(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		h.put("/jobs/1", "pay")
		h.put("/jobs/2", "pay")
		h.run(0, "keys dump /jobs/ --out $DIR/f", "")
		h.run(0, "backup create $DIR/b", "")
		var resume []string
		for _, line := range []string{"keys load /jobs/ $DIR/f", "keys undo /jobs/ --from $DIR/b", "backup restore $DIR/b --prefix /jobs/"} {
			h.remove("/jobs/")
			var out strings.Builder
			args := strings.Fields(strings.ReplaceAll(line, "$DIR", h.dir) + " --yes --user=root:pw --endpoints " + h.cli.Endpoints()[0])
			run(args, strings.NewReader(""), &out, io.Discard)
			h.remove("/jobs/1")
			resume = cmdtest.Paste(t, out.String())[1]
			h.rerun(resume, 3)
			h.wantUnder("/jobs/", "/jobs/2=pay")
		}
		h.must(h.cli.Compact(t.Context(), h.put("/other", "")))
		h.rerun(resume, 1)
		h.wantUnder("/jobs/", "/jobs/2=pay")
		h.run(0, strings.Join(resume, " ")+" --force", "warning: the history before revision .* may be created again")
		h.remove("/jobs/")
		h.run(0, "keys load /jobs/ $DIR/f --yes --force -o json", `"conflicts": 0,\s+"undo"`)
	})
}

// TestUndoKeepsQueueOrder has few enough jobs that a sort orders ties as etcd does, which is not by key.
func TestUndoKeepsQueueOrder(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		order := func() (keys []string) {
			for _, direction := range []clientv3.SortOrder{clientv3.SortAscend, clientv3.SortDescend} {
				resp, err := h.cli.Get(t.Context(), "/q/", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByModRevision, direction))
				h.must(resp, err)
				for _, kv := range resp.Kvs {
					keys = append(keys, string(kv.Key))
				}
			}
			return keys
		}
		var last int64
		for i := range 40 {
			last = h.put(fmt.Sprintf("/q/%02d", i*3%40), "job")
		}
		want := order()
		h.run(0, "backup create $DIR/b", "")
		for _, line := range []string{fmt.Sprint("keys undo /q/ --to ", last), "backup restore $DIR/b --prefix /q/"} {
			h.remove("/q/")
			h.run(0, line+" --dry-run --unordered", "reorders queues")
			h.run(0, line+" --yes", `takes about \d+s, or \d+s with --unordered`)
			if got := order(); !slices.Equal(got, want) {
				t.Errorf("after %s, the order is %v", line, got)
			}
		}
	})
}

func TestRecoveryByTime(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		blue := h.as("blue")
		blue.put("/a/1", "old")
		h.run(0, "backup create $DIR/b", "")
		revision := blue.put("/a/2", "old")
		var at string
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) { // until a node has recorded the revision
			at = "--at=" + time.Now().UTC().Format(time.RFC3339)
			var out strings.Builder
			if h.keys("", &out, "dump", "/blue/", at); strings.Contains(out.String(), "/a/2") {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("no time selects the revision")
			}
		}
		blue.remove("/a/1")
		blue.put("/a/2", "new")
		blue.run(3, "keys undo /a/ --yes "+at, fmt.Sprintf(`(?s)Revision %d, which was current at.*Created 1 key`, revision))
		blue.wantKeys("/a/1=old /a/2=new")

		blue.remove("/a/1")
		h.run(0, "backup create $DIR/b", "")
		h.must(h.cli.Compact(t.Context(), h.put("/other", "")))
		h.run(1, "keys undo /a/ --tenant blue --yes "+at, "--from")
		h.run(0, "keys dump /a/ --tenant blue --from $DIR/b "+at, `"key":"/a/2","value":"old"`)
		h.run(3, "keys undo /a/ --tenant blue --from $DIR/b --yes "+at, "Created 1 key")
		blue.wantKeys("/a/1=old /a/2=new")
		h.run(2, "keys undo /a/ --to 1 "+at, "mutually exclusive")
		h.run(2, "keys undo /a/ --from=", "invalid --from")
	})
}
