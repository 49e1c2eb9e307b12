package etcddir

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	etcdBin = flag.String("etcd", "", "compare the replay with this etcd `binary`")
	seeds   = flag.Uint64("seeds", 1, "number of random workloads for -etcd")
	save    = flag.String("save", "", "write the directory of the first workload to this `file` in testdata")
)

// TestReplayLive is TestReplay with a directory that a real etcd writes now.
func TestReplayLive(t *testing.T) {
	if *etcdBin == "" {
		t.Skip("needs -etcd")
	}
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			w := &workload{t: t, dir: t.TempDir(), rng: rand.New(rand.NewPCG(seed, 1))}
			w.run(func() {
				w.requests(100, false)
				for _, name := range []string{"root", "u"} {
					must(t)(w.root.UserAdd(t.Context(), name, "pw"))
					must(t)(w.root.RoleAdd(t.Context(), name))
					must(t)(w.root.UserGrantRole(t.Context(), name, name))
				}
			})
			db, err := os.ReadFile(In(w.dir, "").DB())
			must(t)(nil, err)
			must(t)(nil, os.WriteFile(filepath.Join(w.dir, earlyDB), db, 0o600))
			w.run(func() {
				w.requests(200, true)
				must(t)(w.root.AuthEnable(t.Context()))
				w.root, w.user = w.connect("root"), w.connect("u")
				w.requests(300, true)
				w.permissions(300)
				must(t)(w.root.Delete(t.Context(), "", clientv3.WithPrefix())) // etcd 3.4 saves its index only with keys
				must(t)(w.root.AlarmDisarm(t.Context(), &clientv3.AlarmMember{}))
				must(t)(w.root.Put(t.Context(), "last", ""))
			})
			if seed == 0 && *save != "" {
				pack(t, w.dir, filepath.Join("testdata", *save))
			}
			checkReplay(t, w.dir)
		})
	}
}

func must(t *testing.T) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

type workload struct {
	t            *testing.T
	rng          *rand.Rand
	dir          string
	client, peer string
	root, user   *clientv3.Client
	revision     int64
	learner      uint64
	full         bool
}

func (w *workload) url() string {
	port, _, err := testport.Reserve()
	must(w.t)(nil, err)
	return fmt.Sprint("http://127.0.0.1:", port)
}

func (w *workload) connect(user string) *clientv3.Client {
	cfg := clientv3.Config{Endpoints: []string{w.client}, Logger: zap.NewNop()}
	if user != "" {
		cfg.Username, cfg.Password = user, "pw"
	}
	c, err := clientv3.New(cfg)
	must(w.t)(nil, err)
	w.t.Cleanup(func() { _ = c.Close() })
	return c
}

// run starts etcd, and stops it cleanly after work.
func (w *workload) run(work func()) {
	if w.client == "" {
		w.client, w.peer = w.url(), w.url()
	}
	cmd := exec.Command(*etcdBin, "--name=n1", "--data-dir", w.dir, "--listen-client-urls", w.client,
		"--advertise-client-urls", w.client, "--listen-peer-urls", w.peer, "--initial-advertise-peer-urls", w.peer,
		"--initial-cluster", "n1="+w.peer, "--bcrypt-cost=4")
	must(w.t)(nil, cmd.Start())
	defer func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}()
	w.root = w.connect("")
	w.user = w.root
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	must(w.t)(w.root.Get(ctx, "k"))
	work()
}

// caller is the user without the root role, except under NOSPACE: releases differ in whether they check it then.
func (w *workload) caller() *clientv3.Client {
	if w.full {
		return w.root
	}
	return w.user
}

func (w *workload) key() string { return fmt.Sprint("k", w.rng.IntN(10)) }

func (w *workload) lease() clientv3.LeaseID { return clientv3.LeaseID(w.rng.IntN(5)) }

func (w *workload) op(depth int) clientv3.Op {
	value := fmt.Sprint(w.rng.IntN(3))
	switch n := w.rng.IntN(12); {
	case n < 5:
		return clientv3.OpPut(w.key(), value, clientv3.WithLease(w.lease()))
	case n == 5:
		return clientv3.OpPut(w.key(), "", clientv3.WithIgnoreValue())
	case n == 6:
		return clientv3.OpPut(w.key(), value, clientv3.WithIgnoreLease())
	case n == 7:
		return clientv3.OpDelete(w.key(), clientv3.WithRange([]string{"", w.key(), w.key(), "\x00"}[w.rng.IntN(4)]))
	case n == 8 || depth == 2 || w.full: // releases differ in nested puts under NOSPACE
		return clientv3.OpGet(w.key(), clientv3.WithRev(w.rng.Int64N(w.revision+9)*w.rng.Int64N(2)))
	}
	return w.txn(depth)
}

func (w *workload) txn(depth int) clientv3.Op {
	key, result := w.key(), []string{"=", "!=", "<", ">"}[w.rng.IntN(4)]
	c := []clientv3.Cmp{
		clientv3.Compare(clientv3.Value(key), result, "1"),
		clientv3.Compare(clientv3.Version(key), result, w.rng.IntN(3)),
		clientv3.Compare(clientv3.CreateRevision(key), result, w.revision-w.rng.Int64N(20)),
		clientv3.Compare(clientv3.ModRevision(key), result, w.revision-w.rng.Int64N(10)),
		clientv3.Compare(clientv3.LeaseValue(key), result, w.lease()),
	}[w.rng.IntN(5)]
	if w.rng.IntN(3) == 0 {
		c = c.WithRange(w.key())
	}
	return clientv3.OpTxn([]clientv3.Cmp{c}, []clientv3.Op{w.op(depth + 1), w.op(depth + 1)}, []clientv3.Op{w.op(depth + 1)})
}

// requests sends random requests. Many fail, and are in the log all the same.
func (w *workload) requests(n int, admin bool) {
	ctx, conn := w.t.Context(), w.root.ActiveConnection()
	for range n {
		switch n := w.rng.IntN(100); {
		case n < 30:
			_, _ = w.root.Do(ctx, w.op(0))
		case n < 60:
			_, _ = w.root.Do(ctx, w.txn(0))
		case n < 70:
			_, _ = w.caller().Put(ctx, w.key(), "u", clientv3.WithLease(w.lease()))
		case n < 72:
			_, _ = w.caller().Delete(ctx, w.key(), clientv3.WithPrevKV())
		case n < 82:
			_, _ = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1 + w.rng.Int64N(4), TTL: 1000 + int64(n)})
		case n < 86:
			_, _ = w.caller().Revoke(ctx, w.lease())
		case n < 87:
			_, _ = w.root.Compact(ctx, w.revision/2, clientv3.WithCompactPhysical())
		case admin:
			w.administer()
		}
		if r, err := w.root.Get(ctx, "k"); err == nil {
			w.revision = r.Header.Revision
		}
	}
}

// permissions mixes grants, also duplicate ones and those for empty ranges, with transactions that depend on them.
func (w *workload) permissions(n int) {
	ctx := w.t.Context()
	status, err := w.root.Status(ctx, w.client)
	must(w.t)(w.root.AlarmDisarm(ctx, &clientv3.AlarmMember{}))
	must(w.t)(nil, err)
	older := before(status.Version[:3], "3.7")
	for i := range n {
		key, end, kind := w.key(), w.key(), clientv3.PermissionType(w.rng.IntN(3))
		if older { // the result of a narrower grant may depend on the Go release
			kind = clientv3.PermissionType(clientv3.PermReadWrite)
		}
		switch draw := w.rng.IntN(10); {
		case i >= n-2*inFlightMax: // these show whether etcd has counted the last grant
			must(w.t)(w.root.Put(ctx, key, "root"))
		case draw == 0:
			_, _ = w.root.RoleGrantPermission(ctx, "u", key, end, kind)
		case draw == 1:
			_, _ = w.root.RoleGrantPermission(ctx, "u", "k0", end, kind)
		case draw == 2:
			_, _ = w.root.RoleRevokePermission(ctx, "u", key, []string{end, "k9"}[w.rng.IntN(2)])
		case key < end || !older: // earlier releases differ in empty ranges
			_, _ = w.user.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), ">", -1).WithRange(end)).
				Then(clientv3.OpPut(w.key(), "u")).Commit()
		}
	}
}

func (w *workload) administer() {
	// etcd may drop a membership change that closely follows another one, and then never responds.
	ctx, cancel := context.WithTimeout(w.t.Context(), 10*time.Second)
	defer cancel()
	switch w.rng.IntN(9) {
	case 0, 1:
		if key := w.key(); key != "k9" {
			_, _ = w.root.RoleGrantPermission(ctx, "u", key, "k9", clientv3.PermissionType(clientv3.PermReadWrite))
		}
	case 2:
		_, _ = w.root.RoleRevokePermission(ctx, "u", w.key(), "k9")
	case 3:
		_, _ = w.caller().RoleAdd(ctx, w.key())
	case 4:
		w.full = true
		_, _ = pb.NewMaintenanceClient(w.root.ActiveConnection()).Alarm(ctx,
			&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE})
	case 5, 6, 7:
		w.full = false
		_, _ = w.root.AlarmDisarm(ctx, &clientv3.AlarmMember{})
	case 8:
		if r, err := w.root.MemberAddAsLearner(ctx, []string{w.url()}); err == nil {
			w.learner = r.Member.ID
		} else if w.rng.IntN(2) == 0 {
			_, _ = w.root.MemberRemove(ctx, w.learner)
		} else {
			_, _ = w.root.MemberUpdate(ctx, w.learner, []string{w.url()})
		}
	}
}

// pack archives a directory, without the space that etcd preallocates.
func pack(t *testing.T, dir, file string) {
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	archive := tar.NewWriter(z)
	must(t)(nil, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || strings.HasSuffix(name, ".tmp") {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		must(t)(nil, err)
		data = data[:min(len(data), len(bytes.TrimRight(data, "\x00"))+32<<10)]
		must(t)(nil, archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(data))}))
		_, err = archive.Write(data)
		return err
	}))
	must(t)(nil, archive.Close())
	must(t)(nil, z.Close())
	must(t)(nil, os.WriteFile(file, out.Bytes(), 0o644))
}
