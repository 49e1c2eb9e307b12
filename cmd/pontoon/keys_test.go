package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func (h tenantHost) writeFile(name, text string) {
	h.must(nil, os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o600))
}

// keys runs pontoon keys with its own input and output, and returns the exit code.
func (h tenantHost) keys(stdin string, stdout io.Writer, args ...string) int {
	args = append([]string{"keys"}, args...)
	args = append(args, "--user", h.cli.Username+":pw", "--endpoints", h.cli.Endpoints()[0])
	return run(args, strings.NewReader(stdin), stdout, h.t.Output())
}

// addPlainUser adds the user plain, which is no tenant's and may write all keys that begin with a slash.
func (h tenantHost) addPlainUser() tenantHost {
	ctx := h.t.Context()
	h.must(h.cli.RoleAdd(ctx, "all"))
	h.must(h.cli.RoleGrantPermission(ctx, "all", "/", "0", clientv3.PermissionType(clientv3.PermReadWrite)))
	h.must(h.cli.UserAdd(ctx, "plain", "pw"))
	h.must(h.cli.UserGrantRole(ctx, "plain", "all"))
	return h.as("plain")
}

func TestKeys(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		h.put("/a/1", "one")
		h.put("/a/d/2", "two")
		h.put("/a/lock", "mine", clientv3.WithLease(h.grant()))
		first := h.put("/a0", "neighbor")
		h.run(0, "keys ls /a/", `KEY +SIZE +MODIFIED\n/a/1 +3 B +\d+\n/a/d/ +- +-\n/a/lock `)
		h.run(0, "keys ls /a/ --limit 1", "continue with --from /a/d/\n")
		h.run(0, "keys ls /a/ --from /a/d/", `MODIFIED\n/a/d/ `)
		h.run(0, "keys du", `"" +4 +38 B\n/a/ +3 +27 B\n\(in no directory\) +1 +11 B\n`)
		h.run(0, "keys du /a/", `/a/d/ +1 +9 B\n\(in no directory\) +2 +18 B\n`)
		h.run(0, "keys dump /a/ --out $DIR/f", `Dumped 3 keys at revision \d+\.\n.*1 leased key`)

		h.run(1, "keys load /b/ $DIR/f --yes", `line 1: the key "/a/1" lacks the prefix "/b/"`)
		h.run(2, "keys load /b/ $DIR/f --rename-from /a/", "without a terminal")
		h.put("/b/1", "other")
		h.run(3, "keys load /b/ $DIR/f --rename-from /a/ --dry-run", "(?s)Will create 1 key.*nothing was changed.*--overwrite")
		h.run(3, "keys load /b/ $DIR/f --rename-from /a/ --yes", `(?s)Skipped: 1 key with a lease.*Created 1 key.*"/b/1"`)
		h.run(0, "keys load /b/ $DIR/f --rename-from /a/ --yes --overwrite", "Replaced 1 key")
		h.writeFile("bad", `{"key":"/c/1","value":""}`+"\n"+`{"key":"/c/2","value":""}`+"\n"+`{"key":"/c/2","value":"2"}`)
		h.run(1, "keys load /c/ $DIR/bad --yes", "line 3: duplicate")
		h.writeFile("empty", "")
		h.run(0, "keys load /c/ $DIR/empty --yes", "warning: the input has no keys")
		h.writeFile("large", `{"key":"/c/1","value":"`+strings.Repeat("x", 3<<20)+`"}`)
		h.run(1, "keys load /c/ $DIR/large --yes", `failed to write "/c/1" \(key: 4 B, value: 3.0 MiB\): .*(larger than max|too large)`)

		h.run(2, `keys rm "" --yes`, "--all")
		h.run(1, "keys rm /a/ --yes --as-of 99999999999", "only at revision")
		h.run(3, fmt.Sprint("keys rm /b/ --yes --as-of ", first), "2 conflicts: 2 keys written after")
		var out strings.Builder
		if code := h.keys("", &out, "rm", "/a/", "--yes"); code != 0 || !strings.Contains(out.String(), "1 key with a lease, which undo") {
			t.Errorf("rm exited with %d:\n%s", code, &out)
		}
		h.wantKeys("/a0=neighbor /b/1=one /b/d/2=two")
		if strings.Contains(out.String(), ":pw") {
			t.Errorf("the password is printed:\n%s", &out)
		}
		undo := append(cmdtest.Paste(t, out.String())[0], "--password=pw", "--yes", "-o", "json")
		out.Reset()
		var result struct{ Created, SkippedWithLease int }
		code := run(undo, strings.NewReader(""), &out, t.Output())
		if err := json.Unmarshal([]byte(out.String()), &result); code != 0 || err != nil || result.Created != 2 || result.SkippedWithLease != 1 {
			t.Errorf("undo exited with %d: %v\n%s", code, err, &out)
		}
		if code := h.keys(`{"key":"/c/1","value":"piped"}`, t.Output(), "load", "/c/", "-", "--yes"); code != 0 {
			t.Errorf("load from standard input exited with %d", code)
		}
		h.wantKeys("/a/1=one /a/d/2=two /a0=neighbor /b/1=one /b/d/2=two /c/1=piped")

		last := h.put("/a0", "later")
		h.must(h.cli.Compact(t.Context(), last))
		h.run(1, fmt.Sprint("keys undo /a/ --yes --to ", first), fmt.Sprintf("the oldest is %d: .*backup restore", last))
		h.run(1, fmt.Sprint("keys dump /a/ --out $DIR/old --revision ", first), "compacted.*snapshot save")
		h.addPlainUser().run(1, "keys du", "permission denied.*longer prefix")
	})
}

func TestDumpKeepsExistingFile(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		h.put("/a/1", "one")
		h.writeFile("f", "earlier")
		h.run(1, "keys dump /a/ --out $DIR/f", "f already exists: choose another path")
		h.run(1, "keys dump /a/ --out $DIR", "already exists")
		if kept, _ := os.ReadFile(filepath.Join(h.dir, "f")); string(kept) != "earlier" {
			t.Errorf("the dump has replaced the file with %q", kept)
		}
		h.run(0, "keys dump /a/ --out $DIR/g", "Dumped 1 key")
	})
}

func TestFailedDumpLeavesNothingToLoad(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		compacted := fmt.Sprint("--revision=", h.put("/a/1", "one"))
		h.must(h.cli.Compact(t.Context(), h.put("/a/1", "two")))

		h.run(1, "keys dump /a/ --out $DIR/f "+compacted, "compacted")
		if left, _ := os.ReadDir(h.dir); len(left) > 0 {
			t.Errorf("a failed dump has left %v", left)
		}

		var failed, complete strings.Builder
		h.keys("", &failed, "dump", "/a/", compacted)
		h.writeFile("failed", failed.String())
		h.run(1, "keys load /b/ $DIR/failed --rename-from /a/ --yes", "line 1: the dump has failed")
		h.keys("", &complete, "dump", "/a/")
		h.writeFile("complete", complete.String())
		h.run(0, "keys load /b/ $DIR/complete --rename-from /a/ --yes", "Created 1 key")
	})
}

// TestKeysSpareSuccessor replaces a tenant between the preview and the writes, and between a run and its resumption.
func TestKeysSpareSuccessor(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		file := filepath.Join(h.dir, "f")
		h.writeFile("f", `{"key":"k","value":"old"}`)
		for _, scope := range [][]string{{"/blue/", file, "--rename-from="}, {"k", file, "--tenant=blue"}} {
			for code, c := range []struct{ replaced, keys string }{{"green", "k=old"}, {"blue", ""}} {
				h.must(h.cli.Delete(t.Context(), "/blue/k"))
				replace := atPreview(func() {
					h.delete(c.replaced)
					h.create(c.replaced)
				})
				if got := h.keys("", replace, append([]string{"load", "--yes"}, scope...)...); got != code {
					t.Errorf("%s is replaced during load %q, which exits with %d", c.replaced, scope, got)
				}
				h.as("blue").wantKeys(c.keys)
			}
		}

		h.delete("blue")
		h.create("blue")
		var out strings.Builder
		var preview struct{ BaseRevision int64 }
		h.keys("", &out, "load", "k", file, "--tenant=blue", "--dry-run", "-o", "json")
		h.must(nil, json.Unmarshal([]byte(out.String()), &preview))
		resume := fmt.Sprint("keys load k $DIR/f --tenant blue --yes --as-of ", preview.BaseRevision)
		h.run(0, resume, "Created 1 key")
		h.delete("blue")
		h.create("blue")
		h.run(3, resume, `"k" \(deleted\)`)
		h.writeFile("f", `{"key":"k2","value":"old"}`)
		h.run(1, resume, "tenant blue was created after --as-of")
		h.as("blue").wantKeys("")
	})
}

// atOutput calls a function whenever a command prints, which it does before it writes keys.
type atOutput func()

func (f atOutput) Write(text []byte) (int, error) {
	f()
	return len(text), nil
}

// TestPlainUserSparesNewTenant: a user who cannot list tenants writes to those that are older than its command, and to
// no named one that is created while it runs.
func TestPlainUserSparesNewTenant(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		plain := h.addPlainUser()
		h.writeFile("f", `{"key":"k","value":"old"}`)
		h.put("/restored/k", "old")
		old := h.put("/undone/k", "old")
		h.run(0, "backup create $DIR/b", "")
		h.must(h.cli.Delete(t.Context(), "/restored/k"))
		h.must(h.cli.Delete(t.Context(), "/undone/k"))
		for name, line := range map[string]string{
			"loaded":   "keys load /loaded/ $DIR/f --rename-from= --yes",
			"undone":   fmt.Sprint("keys undo /undone/ --force --yes --to ", old),
			"restored": "backup restore $DIR/b --prefix /restored/ --force --yes",
		} {
			args := strings.Fields(strings.ReplaceAll(line, "$DIR", h.dir))
			args = append(args, "--user=plain:pw", "--endpoints", h.cli.Endpoints()[0])
			create := atOutput(sync.OnceFunc(func() { h.create(name) }))
			var stderr strings.Builder
			code := run(args, strings.NewReader(""), create, &stderr)
			if code != 1 || !strings.Contains(stderr.String(), "was created, deleted or replaced") {
				t.Errorf("%s exits with %d: %s", line, code, &stderr)
			}
			h.as(name).wantKeys("")
			plain.run(0, line, "")
			h.as(name).wantKeys("k=old")
		}
	})
}

func TestUndoGivesNoPredecessorsKeys(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "t1 t10", func(h tenantHost) {
		plain := h.addPlainUser()
		h.put("/free/k", "1")
		old := fmt.Sprint(" ", h.put("/t1/k", "old"))
		h.must(h.cli.Delete(t.Context(), "/free/k"))
		h.delete("t1")
		h.create("t1")
		tenant := h.as("t1")
		for _, scope := range []string{"/t1/", "/", `"" --all --tenant t1`} {
			h.run(1, "keys undo "+scope+" --yes --to"+old, "predates tenant t1.*--force")
		}
		h.run(1, "keys dump k --tenant t1 --revision"+old, "predates tenant t1")
		plain.run(1, "keys undo /t1/ --dry-run --to"+old, "predecessor.*--force")
		plain.run(1, "keys undo /t1/ --yes --to"+old, "predecessor.*--force")
		tenant.run(1, "keys undo k --yes --force --to"+old, "compacted")
		tenant.run(1, "keys ls --tenant t10", "requires the root role")
		tenant.wantKeys("")
		plain.run(0, "keys undo /free/ --yes --to"+old, "Created 1 key")

		own := fmt.Sprint(" ", tenant.put("mine", "1"))
		h.run(1, "keys rm /t1 --yes", "ambiguous prefix")
		plain.run(0, "keys rm /t1/ --yes", "Deleted 1 key")
		h.run(0, "keys undo /t1/ --yes --to"+own, "Created 1 key")
		h.run(0, "keys undo /t1/ --yes --force --to"+old, "(?s)warning: these keys predate.*Created 1 key")
		tenant.wantKeys("k=old mine=1")
		h.run(0, "keys ls --tenant t1", `MODIFIED\nk .*\nmine `)
	})
}
