package servercmd

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func startDev(t *testing.T, o *devOptions) *cmdtest.Dev {
	t.Helper()
	o.log.level, o.log.format, o.log.outputs = "error", "console", []string{"stderr"}
	return cmdtest.StartDev(t, func(ctx context.Context, out io.Writer) error { return runDev(ctx, out, o) })
}

// TestSameSignalTwice: timeout(1) sends its signal to the process and to its group. Only a signal that comes
// later forces the end.
func TestSameSignalTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals, forced := make(chan os.Signal, 1), make(chan bool, 1)
		go func() { forced <- awaitSecondSignal(signals, nil) }()
		synctest.Wait()
		signals <- syscall.SIGTERM
		synctest.Wait()
		if len(forced) > 0 {
			t.Error("forced by the same signal")
		}
		time.Sleep(time.Second)
		signals <- syscall.SIGTERM
		if !<-forced {
			t.Error("not forced")
		}
	})
}

func TestDevKeepsOrRemovesData(t *testing.T) {
	if testing.Short() {
		t.Skip("whole clusters; not with -short")
	}
	dir := t.TempDir() + "/kept"
	splits := [][]byte{[]byte("m")}
	r := startDev(t, &devOptions{nodes: 3, dataDir: dir, splits: splits})
	cli := r.Client(t)
	var rev int64
	for _, key := range []string{"a", "z"} { // one key in each range
		resp, err := cli.Put(t.Context(), key, "kept")
		if err != nil {
			t.Fatal(err)
		}
		rev = resp.Header.Revision
	}
	if rev != 3 {
		t.Errorf("the second put of a new cluster has revision %d, want 3", rev)
	}
	r.Stop(t)
	if !strings.Contains(r.Out.String(), dir+" (kept at exit)") {
		t.Errorf("not a word about the kept data:\n%s", r.Out.String())
	}

	if err := runDev(t.Context(), &cmdtest.Output{}, &devOptions{nodes: 1, dataDir: dir, log: logOptions{level: "error", format: "json"}}); err == nil ||
		!strings.Contains(err.Error(), "--nodes: ") {
		t.Errorf("another number of nodes on the same data: %v", err)
	}

	r = startDev(t, &devOptions{nodes: 3, dataDir: dir})
	resp, err := r.Client(t).Get(t.Context(), "a", clientv3.WithFromKey())
	if err != nil || resp.Count != 2 || resp.Header.Revision != rev {
		t.Errorf("after a restart: %+v, %v; want 2 keys at revision %d", resp, err, rev)
	}
	r.Stop(t)
}

// TestDevWithoutRemovedNode: one node was decommissioned, and the others start again without it.
func TestDevWithoutRemovedNode(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("whole clusters; not with -short")
	}
	dir := t.TempDir() + "/kept"
	r := startDev(t, &devOptions{nodes: 3, dataDir: dir})
	cli := r.Client(t)
	l, err := cli.MemberList(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cli.MemberRemove(t.Context(), l.Members[0].ID); err != nil {
		t.Fatal(err)
	}
	for begin := time.Now(); len(l.Members) == 3; time.Sleep(100 * time.Millisecond) {
		if again, err := cli.MemberList(t.Context()); err == nil {
			l = again
		}
		if time.Since(begin) > time.Minute {
			t.Fatal("the node is not removed")
		}
	}
	r.Stop(t)
	for range 2 { // at the first start the node may not know yet that it was removed
		r = startDev(t, &devOptions{nodes: 3, dataDir: dir})
		if _, err := r.Client(t).Put(t.Context(), "k", "v"); err != nil {
			t.Error(err)
		}
		r.Stop(t)
	}
}

func TestDevTemporaryData(t *testing.T) {
	if testing.Short() {
		t.Skip("whole clusters; not with -short")
	}
	t.Setenv("TMPDIR", t.TempDir())
	r := startDev(t, &devOptions{nodes: 1, audit: audit.Writes})
	client := r.Client(t)
	if _, err := client.Put(t.Context(), "k", "v"); err != nil {
		t.Error(err)
	}
	records, err := pontoonpb.NewAdminClient(client.ActiveConnection()).Audit(t.Context(), &pontoonpb.AuditRequest{Method: "Put"})
	if len(records.GetLines()) != 1 {
		t.Errorf("with --audit writes, got %q, %v; want the record of the put", records.GetLines(), err)
	}
	r.Stop(t)
	if left, err := os.ReadDir(os.Getenv("TMPDIR")); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	if !strings.Contains(r.Out.String(), "Removed ") {
		t.Errorf("not a word about the removal:\n%s", r.Out.String())
	}
}

// TestDevSplits: a number of ranges divides the keys that people type, with or without a leading slash.
func TestDevSplits(t *testing.T) {
	for _, n := range []int{2, 3, 16, 1000} {
		var keys [][]byte
		if err := (devSplitsValue{splitsValue{&keys}}).Set(fmt.Sprint(n)); err != nil || len(keys) != n-1 {
			t.Fatalf("%d ranges: %d keys, %v", n, len(keys), err)
		}
		slashed := 0
		for i, key := range keys {
			if i > 0 && string(keys[i-1]) >= string(key) {
				t.Errorf("%d ranges: %q is not after %q", n, key, keys[i-1])
			}
			if key[0] == '/' {
				slashed++
			}
		}
		if slashed+1 != n-n/2 {
			t.Errorf("%d of %d ranges are for keys that start with a slash", slashed+1, n)
		}
	}
}
