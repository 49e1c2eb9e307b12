package proc

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// TestBundle collects a debug bundle from a cluster of which one node has crashed. Secrets are in all places
// from which the bundle could have them, and none is in any of its files, nor on any page without credentials.
func TestBundle(t *testing.T) {
	const (
		value, tail        = "a-value-of-a-key", "the-tail-of-a-key"
		password, given    = "the-password-of-root", "a-token-in-the-settings"
		keyFile, fromEnv   = "the-content-of-a-key-file", "a-secret-of-the-environment"
		user, role, tenant = "the-name-of-a-user", "the-name-of-a-role", "the-name-of-a-tenant"
	)
	dir := t.TempDir()
	signs := filepath.Join(dir, "jwt.key")
	if err := os.WriteFile(signs, []byte(keyFile), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_SECRET_ACCESS_KEY", fromEnv) // of the nodes, too
	bin := binary(t)
	// All requests count as slow, so the logs have their keys.
	c, ctx := start(t, bin, 3, "--initial-splits", "/registry/secrets/m,/"+tenant, "--enable-pprof",
		"--log-level", "debug", "--audit",
		"writes", "--warning-unary-request-duration", "1ns", "--initial-cluster-token", given, "--auth-token",
		"jwt,sign-method=HS256,ttl=10m,priv-key="+signs)
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(cli.UserAdd(ctx, "root", password))
	must(cli.UserGrantRole(ctx, "root", "root"))
	must(cli.UserAdd(ctx, user, password))
	must(cli.RoleAdd(ctx, role))
	must(cli.RoleGrantPermission(ctx, role, tenant, "\x00", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(cli.UserGrantRole(ctx, user, role))
	must(cli.AuthEnable(ctx))
	root, err := clientv3.New(clientv3.Config{
		Endpoints: c.Endpoints(), Username: "root", Password: password, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	token, err := cli.Authenticate(ctx, "root", password)
	if err != nil {
		t.Fatal(err)
	}
	first, second := "/registry/secrets/a/"+tail, "/registry/secrets/z/"+tail
	watch := root.Watch(ctx, first)
	must(root.Put(ctx, first, value))
	must(root.Txn(ctx).If(clientv3.Compare(clientv3.Value(first), "=", value)).
		Then(clientv3.OpPut(first, value), clientv3.OpPut(second, value)).Commit())
	must(root.Get(ctx, second))
	if e := <-watch; e.Err() != nil {
		t.Fatal(e.Err())
	}
	for _, endpoint := range c.Endpoints() {
		own, err := clientv3.New(clientv3.Config{
			Endpoints: []string{endpoint}, Username: user, Password: password, Logger: zap.NewNop(),
		})
		must(nil, err)
		defer own.Close()
		<-own.Watch(ctx, tenant, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		for _, key := range []string{tenant, tenant + ".b.c." + tail, tenant + ":7:" + tail + "/x y"} {
			must(own.Put(ctx, key, value))
		}
		if _, err := own.Put(ctx, "/"+tenant, value); err == nil { // for the audit log
			t.Error("a put without permission succeeded")
		}
	}
	pontoon := func(args ...string) string {
		t.Helper()
		args = append(args, "--endpoints", strings.Join(c.Endpoints()[:2], ","), "--user", "root:"+password)
		cmd := exec.CommandContext(ctx, bin, args...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("pontoon %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	pontoon("quota", "set", first, "--bytes", "1GiB")
	pontoon("quota", "set", "/"+tenant+"/cn="+tail+"/", "--keys", "9")
	pontoon("quota", "set", "--for-user", user, "--writes", "900")
	pages := publicPages(ctx, t, c, func() string { return pontoon("quota", "list") })
	denied := filepath.Join(dir, "denied.tar.gz")
	out, err := exec.CommandContext(ctx, bin, "debug", "bundle", "--out", denied, "--data-dir", dir,
		"--endpoints", c.Endpoints()[0], "--user", user+":"+password).CombinedOutput()
	if _, missing := os.Stat(denied); err == nil || missing == nil || !bytes.Contains(out, []byte("role root")) {
		t.Errorf("a bundle without the role root: %v: %s", err, out)
	}
	dead := c.Nodes[2]
	dead.tell(syscall.SIGABRT) // Go prints where it was
	<-dead.done

	archive := filepath.Join(dir, "bundle.tar.gz")
	said := pontoon("debug", "bundle", "--out", archive, "--data-dir", dead.Dir)
	files := untar(t, archive)
	for _, name := range []string{
		"missing.txt", "members.json", "plan.json", "settings.json", "slow.json", "watchers.json",
		"transactions.json", "nodes/n1/log.json", "nodes/n1/settings.txt", "nodes/n1/metrics.txt",
		"nodes/n1/goroutines.txt", "nodes/n2/heap.pprof", "nodes/n2/cpu.pprof", "nodes/n2/limits.txt",
		"nodes/n2/engine.txt",
	} {
		if len(files[name]) == 0 {
			t.Errorf("%s is missing or empty", name)
		}
		if !strings.Contains(said, name) {
			t.Errorf("the command does not list %s:\n%s", name, said)
		}
	}
	for _, left := range []string{"files.txt", "crash.txt", ".jsonl"} {
		if !slices.ContainsFunc(keysOf(files), func(name string) bool {
			return strings.HasPrefix(name, "left/") && strings.HasSuffix(name, left)
		}) {
			t.Errorf("there is no %s of the dead node among %q", left, keysOf(files))
		}
	}
	if !strings.Contains(string(files["missing.txt"]), "node n3") {
		t.Errorf("not a word about the dead node: %s", files["missing.txt"])
	}
	maps.Copy(pages, files)
	for name, text := range pages {
		for _, secret := range []string{value, tail, password, given, keyFile, fromEnv, token.Token, user, role, tenant} {
			in64 := base64.StdEncoding.EncodeToString([]byte(secret))[:len(secret)]
			for _, form := range []string{secret, in64, hex.EncodeToString([]byte(secret))} {
				if bytes.Contains(text, []byte(form)) {
					t.Errorf("%s has %q", name, form)
				}
			}
		}
	}
	hashed := regexp.MustCompile(`/registry/secrets/#[0-9a-f]+`)
	slow, log := hashed.FindAllString(string(files["slow.json"]), -1), string(
		files["nodes/n1/log.json"],
	)+string(
		files["nodes/n2/log.json"],
	)
	if !slices.ContainsFunc(slow, func(key string) bool { return strings.Contains(log, key) }) {
		t.Errorf("no key of a slow request (%q) can be found in the logs", slow)
	}
}

// publicPages returns what the nodes serve without credentials, once the metrics have three quotas under the
// IDs that list shows.
func publicPages(ctx context.Context, t *testing.T, c *Cluster, list func() string) map[string][]byte {
	pages := map[string][]byte{}
	quota := regexp.MustCompile(`pontoon_quota_used_ratio\{quota="([^"]+)"`)
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		var found [][][]byte
		for _, n := range c.Nodes {
			for _, path := range []string{
				"/metrics", "/health", "/livez?verbose", "/readyz?verbose", "/version", "/debug/vars", "/console/",
				"/debug/pprof/", "/debug/pprof/cmdline", "/debug/pprof/goroutine?debug=2", "/pontoon/v1/overview",
				"/pontoon/v1/ranges", "/pontoon/v1/settings", "/pontoon/v1/watchers", "/pontoon/v1/slow",
			} {
				ask := http.Get
				if strings.HasPrefix(path, "/pontoon/") {
					ask = func(url string) (*http.Response, error) {
						return http.Post(url, "application/json", strings.NewReader("{}"))
					}
				}
				resp, err := ask(n.Client + path)
				if err != nil {
					t.Fatal(err)
				}
				pages[n.Name+path], err = io.ReadAll(resp.Body)
				if err := errors.Join(err, resp.Body.Close()); err != nil {
					t.Fatal(err)
				}
			}
			found = append(found, quota.FindAllSubmatch(pages[n.Name+"/metrics"], -1)...)
		}
		listed := list()
		if len(found) == 3 && !slices.ContainsFunc(found, func(m [][]byte) bool { return !strings.Contains(listed, string(m[1])) }) {
			return pages
		}
	}
	t.Fatal("the metrics do not have the listed quotas")
	return nil
}

func keysOf(files map[string][]byte) (names []string) {
	for name := range files {
		names = append(names, name)
	}
	return names
}

// untar returns the files of an archive by their names below its directory. Profiles are uncompressed.
func untar(t *testing.T, path string) map[string][]byte {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		if z, err := gzip.NewReader(bytes.NewReader(text)); err == nil {
			if text, err = io.ReadAll(z); err != nil {
				t.Fatal(err)
			}
		}
		_, name, _ := strings.Cut(h.Name, "/")
		files[name] = text
	}
}
