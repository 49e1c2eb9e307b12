package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// tenantHost is a user of a cluster with tenants. All passwords are "pw".
type tenantHost struct {
	*backupRun
	dir string // replaces $DIR in commands
}

func withTenantHost(t *testing.T, tenants string, test func(h tenantHost), flags ...string) {
	d := startDev(t, append(flags, "--nodes=1")...)
	defer d.Stop(t)
	h := tenantHost{&backupRun{t, d.Client(t)}, t.TempDir()}
	h.must(h.cli.UserAdd(t.Context(), "root", "pw"))
	h.must(h.cli.UserGrantRole(t.Context(), "root", "root"))
	h.must(h.cli.AuthEnable(t.Context()))
	h = h.as("root")
	for name := range strings.FieldsSeq(tenants) {
		h.create(name)
	}
	test(h)
}

func (h tenantHost) must(_ any, err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h tenantHost) as(user string) tenantHost {
	h.t.Helper()
	cli, err := clientv3.New(clientv3.Config{Endpoints: h.cli.Endpoints(), Username: user, Password: "pw", Logger: zap.NewNop()})
	h.must(cli, err)
	h.t.Cleanup(func() { _ = cli.Close() })
	return tenantHost{&backupRun{h.t, cli}, h.dir}
}

func (h tenantHost) create(name string) {
	h.must(pontoonpb.NewTenantsClient(h.cli.ActiveConnection()).TenantCreate(h.t.Context(), &pontoonpb.TenantCreateRequest{Name: name, Password: "pw"}))
}

// delete deletes a tenant, and frees its name and prefix for another customer.
func (h tenantHost) delete(name string) {
	api := pontoonpb.NewTenantsClient(h.cli.ActiveConnection())
	h.must(api.TenantDelete(h.t.Context(), &pontoonpb.TenantDeleteRequest{Tenant: name}))
	h.must(api.TenantForget(h.t.Context(), &pontoonpb.TenantForgetRequest{Tenant: name}))
}

func (h tenantHost) run(code int, command, pattern string) {
	h.t.Helper()
	args := strings.Fields(command + " --user=" + h.cli.Username + ":pw")
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "$DIR", h.dir)
	}
	h.says(pattern, code, args...)
}

func (h tenantHost) grant() clientv3.LeaseID {
	l, err := h.cli.Grant(h.t.Context(), 600)
	h.must(l, err)
	return l.ID
}

func (h tenantHost) wantKeys(want string) {
	h.t.Helper()
	if got := strings.TrimSpace(h.state("")); got != want {
		h.t.Errorf("%s has %q, want %q", h.cli.Username, got, want)
	}
}

func (h tenantHost) wantCompacted(revision int64) {
	h.t.Helper()
	if resp, err := h.cli.Get(h.t.Context(), "k", clientv3.WithRev(revision)); !errors.Is(err, rpctypes.ErrCompacted) {
		h.t.Errorf("at revision %d, %s reads %v, %v", revision, h.cli.Username, resp, err)
	}
}

// wantValues checks which values of the form <<value>> a file has, and removes it.
func (h tenantHost) wantValues(file, want string) {
	h.t.Helper()
	data, err := os.ReadFile(filepath.Join(h.dir, file))
	h.must(nil, errors.Join(err, os.Remove(filepath.Join(h.dir, file))))
	if got := strings.Join(regexp.MustCompile(`<<\w+>>`).FindAllString(string(data), -1), ""); got != want {
		h.t.Errorf("%s has %s, want %s", file, got, want)
	}
}

// saveOwn is etcdctl snapshot save.
func (h tenantHost) saveOwn(file string) error {
	resp, err := h.cli.SnapshotWithVersion(h.t.Context())
	if err != nil {
		return rpctypes.Error(err)
	}
	data, err := io.ReadAll(resp.Snapshot)
	return errors.Join(err, resp.Snapshot.Close(), os.WriteFile(filepath.Join(h.dir, file), data, 0o600))
}

func TestCloneSparesNeighbors(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "blue green one", func(h tenantHost) {
		blue, green := h.as("blue"), h.as("green")
		blue.put("k", "1", clientv3.WithLease(blue.grant()))
		kept, idle := green.put("k", "1"), green.grant()
		h.run(0, "snapshot save $DIR/green.db --tenant green", "1 key and 1 lease")
		h.run(1, "adopt start x --from-snapshot $DIR/green.db --tenant one --yes", "already has a lease")
		h.must(green.cli.KeepAliveOnce(t.Context(), idle))

		h.run(0, "snapshot save $DIR/all.db", "")
		clone := " --from-snapshot $DIR/all.db --new-lease-ids --yes"
		h.run(1, "adopt start one --tenant one"+clone, "keys of 3 tenants")
		h.run(0, "adopt start one --tenant one --prefix /blue/"+clone, "source: blue.\n.*destination: one.")
		h.run(0, "adopt start one --tenant one --prefix /blue/"+clone, "identical")
		h.run(1, "adopt start one --tenant green", "other options")
		h.run(0, "adopt start two --as /two/ --prefix /green/"+clone, "and 1 lease")
		h.run(0, "adopt cut one two --max-pause 10m --yes", "history of tenant one")
		h.as("one").wantKeys("k=1")
		h.must(green.cli.Get(t.Context(), "k", clientv3.WithRev(kept)))
		if now := green.put("k", "2"); now > jump.Adoption {
			t.Errorf("the revision has jumped to %d", now)
		}
		h.run(0, "adopt start x --from-snapshot $DIR/all.db --prefix /one/ --as /x/ --dry-run", "lose their earlier history: blue, green, one.")
	})
}

func TestMoveTenant(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "t1 t10", func(src tenantHost) {
		withTenantHost(t, "t1 t10", func(h tenantHost) {
			src.put("/t1//registry/a", "k8s:enc:x")
			idle, kept := src.as("t1").grant(), h.put("/t10/k", "1")
			src.as("t10").grant()
			h.run(0, "backup create $DIR/b", "")
			start := "adopt start m --from-user root:pw --from " + src.cli.Endpoints()[0]
			h.run(1, start+" --prefix /t1 --as /x --dry-run", "ambiguous")
			h.run(1, start+" --prefix /t10/ --as /t1 --dry-run", "ambiguous")
			h.run(0, start+" --prefix /t1 --as /x --dry-run --force --allow-encrypted", "source: t1, t10.")
			h.run(1, start+" --prefix /t1/ --tenant t1 --as /t1/ --dry-run", "encrypted")
			for _, flags := range []string{"", "--for-user t1 --as=", "--for-user t1", "--tenant t1"} {
				h.run(0, start+" --prefix /t1/ --dry-run "+flags, `and 1 lease .* to "/t1/",`)
			}

			follower, ended := newRootCommand(), make(chan error, 1)
			follower.SetArgs(strings.Fields(start + " --prefix /t1/ --tenant t1 --yes --user root:pw --endpoints " + h.cli.Endpoints()[0]))
			follower.SetOut(io.Discard)
			follower.SetErr(io.Discard)
			go func() { ended <- follower.ExecuteContext(t.Context()) }()
			select {
			case <-h.cli.Watch(t.Context(), "/t1//registry/a", clientv3.WithRev(kept)):
			case err := <-ended:
				t.Fatalf("the adoption has ended: %v", err)
			}
			h.run(0, "adopt cut m --from-user root:pw --stop-source --max-pause 10m --yes", "will reject: t1.")
			h.must(nil, <-ended)
			moved := h.as("t1")
			moved.wantKeys("/registry/a=k8s:enc:x")
			moved.wantCompacted(kept)
			h.must(moved.cli.KeepAliveOnce(t.Context(), idle))
			h.must(h.as("t10").cli.Get(t.Context(), "k", clientv3.WithRev(kept)))

			between := moved.put("k", "1")
			moved.put("k", "2")
			h.run(0, "backup create $DIR/b", "")
			h.run(1, fmt.Sprint("backup restore $DIR/b --tenant t1 --output $DIR/f --revision ", kept), "predates")
			h.run(1, fmt.Sprint("backup restore $DIR/b --tenant t1 --delete --dry-run --revision ", kept), "predates")
			h.restored(between).as("t1").wantCompacted(kept)
		})
	})
}

// restored starts a cluster from a revision of the backups, with its history.
func (h tenantHost) restored(revision int64) tenantHost {
	file := fmt.Sprint(revision, ".db")
	h.run(0, fmt.Sprintf("backup restore $DIR/b --revision %d --output $DIR/%s", revision, file), "")
	r := serveImport(h.t, filepath.Join(h.dir, file))
	h.must(r.cli.AuthStatus(h.t.Context()))
	return tenantHost{r, h.dir}
}

func TestRestoreSparesNeighbors(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "t1 t10", func(h tenantHost) {
		for i := range 12 { // more than the preview lists
			h.put(fmt.Sprint("/t1/", i), "old")
		}
		h.put("/t10/a", "old")
		h.run(0, "backup create $DIR/b", "")
		h.must(h.cli.Delete(t.Context(), "/t1/", clientv3.WithPrefix()))
		h.put("/t10/a", "new")
		h.put("/t10/b", "new")
		h.must(h.cli.UserAdd(t.Context(), "plain", "pw"))
		h.must(h.cli.UserGrantRole(t.Context(), "plain", "t1"))
		restore := "backup restore $DIR/b --delete --yes "
		h.as("plain").run(0, restore+"--prefix /t1/ --dry-run", "Tenant t1: 12 keys")
		h.run(1, restore+"--prefix /t1", "ambiguous")
		h.run(0, restore+"--prefix /t1 --force --dry-run", "Tenant t10: 1 key to write, 1 to delete")
		h.run(2, restore+"--tenant=", "invalid --tenant")
		h.run(2, restore+"--tenant t1 --prefix a", "mutually exclusive")
		h.run(1, restore+"--tenant t2", "t2")
		h.run(0, restore+"--tenant t1", "Created 12 keys")
		h.delete("t1")
		h.run(1, restore+"--prefix /t1", "ambiguous")
		h.as("t10").wantKeys("a=new b=new")
	})
}

// TestRecreatedTenantInBackups exports and restores before, between and after the backups around a recreation.
func TestRecreatedTenantInBackups(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "green", func(h tenantHost) {
		unborn := h.put("/green/k", "<<green>>")
		h.create("blue")
		h.as("blue").grant()
		first := h.put("/blue/k", "<<old1>>")
		h.run(0, "backup create $DIR/b", "")
		before := h.put("/blue/k", "<<old2>>")
		h.delete("blue")
		h.create("blue")
		h.as("blue").grant()
		after, last := h.put("/blue/k", "<<new1>>"), h.put("/blue/k", "<<new2>>")
		h.run(0, "backup create $DIR/b", "")

		restore := func(at int64, flags string) string {
			return fmt.Sprint("backup restore $DIR/b --yes --revision ", at, " ", flags)
		}
		for _, scope := range []string{"--tenant blue", "--namespace /blue/", "--prefix /blue/k"} {
			h.run(0, "snapshot save $DIR/f "+scope, "")
			h.wantValues("f", "<<new1>><<new2>>")
			for at, want := range map[int64]string{after: "<<new1>>", last: "<<new1>><<new2>>"} {
				h.run(0, restore(at, "--output $DIR/f "+scope), "")
				h.wantValues("f", want)
			}
		}
		for at, want := range map[int64]string{first: "<<old1>>", before: "<<old2>>"} {
			for _, flags := range []string{"--tenant blue --output $DIR/f", "--tenant blue", "--prefix /blue/k", "--prefix="} {
				h.run(1, restore(at, flags), "predates tenant blue")
			}
			for _, scope := range []string{"--namespace /blue/", "--prefix /blue/k", "--prefix /b"} {
				h.run(1, restore(at, scope+" --output $DIR/f"), "predates tenant blue.*--force")
			}
			h.run(0, restore(at, "--namespace /blue/ --output $DIR/f --force"), "")
			h.wantValues("f", want)
		}
		h.run(0, restore(after, "--tenant blue --output $DIR/f"), "and 1 lease")
		h.run(0, restore(after, "--tenant blue"), "(Created|Replaced) 1 key")
		h.run(0, restore(before, "--tenant blue --force"), "(Created|Replaced) 1 key")

		for at, want := range map[int64]string{before: "k=<<old2>>", after: "k=<<new1>>", last: "k=<<new2>>"} {
			blue := h.restored(at).as("blue")
			blue.wantKeys(want)
			blue.wantCompacted(first)
		}
		if _, err := h.restored(unborn).as("root").cli.UserGet(t.Context(), "blue"); !errors.Is(err, rpctypes.ErrUserNotFound) {
			t.Errorf("a restore has the user of a later tenant: %v", err)
		}
	})
}

func TestTenantSavesItself(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.put("/blue/k", "<<old>>")
		h.put("/blue0", "<<neighbor>>")
		h.delete("blue")
		h.create("blue")
		blue := h.as("blue")
		blue.put("k", "<<new>>")
		h.must(nil, blue.saveOwn("f"))
		if code := run([]string{"snapshot", "status", filepath.Join(h.dir, "f")}, strings.NewReader(""), io.Discard, t.Output()); code != 0 {
			t.Error("the file is invalid")
		}
		h.wantValues("f", "<<new>>")
		h.must(h.cli.RoleRevokePermission(t.Context(), "blue", "/blue/", "/blue0"))
		h.must(h.cli.RoleGrantPermission(t.Context(), "blue", "/blue/a", "/blue0", clientv3.PermissionType(clientv3.PermRead)))
		if err := blue.saveOwn("f"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			t.Errorf("with access to a part of the namespace: %v", err)
		}
	})
}

// atPreview is a command's output. It calls itself when the preview names a tenant.
type atPreview func()

func (f atPreview) Write(text []byte) (int, error) {
	if strings.HasPrefix(string(text), "Tenant ") {
		f()
	}
	return len(text), nil
}

func TestRestoreSparesSuccessor(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.must(h.cli.RoleAdd(t.Context(), "all"))
		h.must(h.cli.RoleGrantPermission(t.Context(), "all", "/", "0", clientv3.PermissionType(clientv3.PermReadWrite)))
		h.must(h.cli.UserAdd(t.Context(), "plain", "pw"))
		h.must(h.cli.UserGrantRole(t.Context(), "plain", "all"))
		h.put("/red/k", "old")
		for _, user := range []string{"root", "plain"} {
			h.put("/blue/k", "old")
			h.run(0, "backup create $DIR/b", "")
			for code, c := range []struct{ replaced, keys string }{{"green", "k=old"}, {"blue", ""}} {
				h.must(h.cli.Delete(t.Context(), "/blue/k"))
				args := []string{"backup", "restore", h.dir + "/b", "--prefix=/blue/", "--yes", "--force", "--user", user + ":pw", "--endpoints", h.cli.Endpoints()[0]}
				if got := run(args, strings.NewReader(""), atPreview(func() { h.delete(c.replaced); h.create(c.replaced) }), t.Output()); got != code {
					t.Errorf("%s is replaced during a restore by %s, which exits with %d", c.replaced, user, got)
				}
				h.as("blue").wantKeys(c.keys)
			}
		}

		// No backup knows these tenants.
		h.must(h.cli.Delete(t.Context(), "/red/k"))
		h.create("red")
		plain, restore := h.as("plain"), "backup restore $DIR/b --yes --prefix "
		for _, prefix := range []string{"/blue/", "/red/"} {
			plain.run(1, restore+prefix+" --dry-run", "created, deleted or replaced")
			plain.run(1, restore+prefix, "created, deleted or replaced")
			plain.run(0, restore+prefix+" --force", "(Created|Replaced) 1 key")
		}
		h.delete("blue")
		plain.run(0, restore+"/blue/", "(Created|Replaced) 1 key")
	})
}

// TestIdentifyTenant makes the request by which a standby notices the deletion of its tenant, as a user that may read a part of it.
func TestIdentifyTenant(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		ctx := t.Context()
		h.must(h.cli.RoleAdd(ctx, "reader"))
		h.must(h.cli.RoleGrantPermission(ctx, "reader", "/blue/orders/", "/blue/orders0", clientv3.PermissionType(clientv3.PermRead)))
		h.must(h.cli.UserAdd(ctx, "reader", "pw"))
		h.must(h.cli.UserGrantRole(ctx, "reader", "reader"))
		identify := func(user, prefix string, want codes.Code) int64 {
			t.Helper()
			api := pontoonpb.NewTenantsClient(h.as(user).cli.ActiveConnection())
			resp, err := api.TenantIdentify(ctx, &pontoonpb.TenantIdentifyRequest{Prefix: []byte(prefix)})
			if status.Code(err) != want {
				t.Fatalf("%s asks about %q: got %v, want %v", user, prefix, err, want)
			}
			return resp.GetCreated()
		}
		first := identify("reader", "/blue/orders/", codes.OK)
		identify("reader", "/green/", codes.PermissionDenied)
		identify("green", "/blue/orders/", codes.PermissionDenied)
		identify("root", "/", codes.NotFound)
		h.put("/blue/orders/1", "paid")
		h.delete("blue")
		identify("root", "/blue/orders/", codes.NotFound)
		h.create("blue")
		if successor := identify("root", "/blue/orders/", codes.OK); successor == first {
			t.Errorf("the tenant and its successor were both created at %d", first)
		}
	})
}

func TestAdoptSeveralTenants(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "blue green red", func(h tenantHost) {
		for _, key := range []string{"a", "b", "c"} { // the keys of a lock are written as a series
			h.put("/blue/"+key, "1", clientv3.WithLease(h.grant()))
		}
		h.put("/green/k", "1")
		h.run(0, "snapshot save $DIR/f", "")
		withTenantHost(t, "blue green other", func(dst tenantHost) {
			dst.dir = h.dir
			kept := dst.put("/other/k", "1")
			start := "adopt start x --from-snapshot $DIR/f --prefix / --exclude /other/ --yes"
			dst.run(1, start, "could not renew.*--force")
			dst.run(0, start+" --force", "(?s)cannot renew.*earlier history.*blue.*green.*other")
			dst.run(0, "adopt cut x --max-pause 10m --keep-history 0 --yes", "(?s)earlier history.*blue.*green.*other")
			dst.as("blue").wantKeys("a=1 b=1 c=1")
			dst.as("green").wantCompacted(kept)
			dst.as("other").wantKeys("k=1")
		})
	})
}

func TestSalvageKeepsTenants(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	dir := t.TempDir()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.create("gone")
		h.run(0, "tenant delete gone --yes", "")
		h.put("/blue/k", "1")
		h.create("idle")
		tenants := pontoonpb.NewTenantsClient(h.cli.ActiveConnection())
		list, err := tenants.TenantList(t.Context(), &pontoonpb.TenantListRequest{})
		h.must(list, err)
		blue, idle := list.Tenants[0].Tenant, list.Tenants[1].Tenant
		h.must(tenants.TenantRaiseStart(t.Context(), &pontoonpb.TenantRaiseStartRequest{Prefix: blue.Prefix, Created: blue.Created, Start: idle.Created}))
	}, "--data-dir="+dir, "--splits=1") // an idle range would hold the rewind back
	stores, _ := filepath.Glob(filepath.Join(dir, "*", "placement"))
	claims, _ := filepath.Glob(filepath.Join(dir, "*", "data", "CLAIMS-*"))
	for _, path := range claims { // they would prove the start of the newest tenant, so that a rewind keeps it
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	for _, flag := range []string{"--rewind", "--rewind=false"} {
		file := filepath.Join(t.TempDir(), "f")
		if run([]string{"salvage", filepath.Dir(stores[0]), flag, "--yes", "--out", file}, strings.NewReader(""), t.Output(), t.Output()) != 0 {
			t.Fatal("the salvage failed")
		}
		h := tenantHost{backupRun: serveImport(t, file)}
		h.must(h.cli.AuthStatus(t.Context()))
		h.as("blue").wantKeys("k=1")
		h.as("root").run(1, "tenant create gone", "retired")
		if _, err := h.as("root").cli.UserGet(t.Context(), "idle"); (err != nil) != (flag == "--rewind") {
			t.Errorf("with %s, the user of a tenant that is newer than all keys: %v", flag, err)
		}
	}
}
