package audit

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// wantGrants checks that a search finds one grant for each of the users, in their order.
func (w *world) wantGrants(when string, users ...string) {
	w.t.Helper()
	var got []string
	for _, line := range w.ask(&pontoonpb.AuditRequest{Method: "UserGrantRole"}).Lines {
		got = append(got, records(w.t, string(line))[0].Request["user"])
	}
	if fmt.Sprint(got) != fmt.Sprint(users) {
		w.t.Errorf("%s: found grants for %v, want %v", when, got, users)
	}
}

// operatorSplit returns a change by an operator.
func operatorSplit(user string) Call {
	return Call{
		Time: time.Now(), Method: pontoonpb.Admin_RangeSplit_FullMethodName, Request: &pontoonpb.RangeSplitRequest{},
		User: user, Privileged: true, Operator: true, Address: "10.0.0.7:34112",
	}
}

// TestTrafficKeepsAdministrativeRecords: neither the node nor its heir forgets a grant, or shows it twice.
func TestTrafficKeepsAdministrativeRecords(t *testing.T) {
	for name, traffic := range map[string]Call{
		"puts":                       {Method: pb.KV_Put_FullMethodName, Privileged: true},
		"compactions":                {Method: pb.KV_Compact_FullMethodName, Privileged: true},
		"range checks":               {Method: pontoonpb.Admin_RangeCheck_FullMethodName, Privileged: true},
		"searches":                   {Method: pontoonpb.Admin_Audit_FullMethodName, Privileged: true},
		"a tenant's defragmentation": {Method: pb.Maintenance_Defragment_FullMethodName},
		"an operator's changes":      operatorSplit("olga"),
		"anonymous timeouts":         {Method: pb.Auth_RoleAdd_FullMethodName, Err: context.Canceled},
		"failures":                   {Method: pb.Auth_RoleAdd_FullMethodName, Privileged: true, Err: rpctypes.ErrGRPCRoleAlreadyExist},
		"denials":                    {Method: pb.Auth_RoleAdd_FullMethodName, Privileged: true, Err: rpctypes.ErrGRPCPermissionDenied},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := startLog(t, 1, vfs.NewMem())
			w.adminFiles.bytesMax = 1000
			w.grant("old")
			w.wantGrants("at first", "old")
			for range 300 {
				traffic.Time = time.Now()
				w.Record(traffic)
				time.Sleep(2 * gatherTime)
			}
			w.grant("new")
			if text := w.text(); strings.Contains(text, "old") || !strings.Contains(text, "new") {
				t.Errorf("after %s, the first series should have only the new grant:\n%s", name, text)
			}
			w.wantGrants("after "+name, "old", "new")

			disk := vfs.NewCrashableMem()
			if err := startLog(t, 2, disk).Inherit(t.Context(), w.HandOver, true); err != nil {
				t.Fatal(err)
			}
			startLog(t, 2, disk.CrashClone(vfs.CrashCloneCfg{})).wantGrants("on the heir", "old", "new")
		})
	}
}

// TestAdministrativeRecordsAreSyncedAtOnce also covers a call whose client did not wait for the outcome.
func TestAdministrativeRecordsAreSyncedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewCrashableMem()
		w := startLog(t, 1, disk)
		w.grant("alice")
		w.Record(Call{
			Time: time.Now(), Method: pb.Auth_UserGrantRole_FullMethodName, Privileged: true,
			Request: &pb.AuthUserGrantRoleRequest{User: "bob"}, Err: context.Canceled,
		})
		synctest.Wait() // no time passes
		startLog(t, 1, disk.CrashClone(vfs.CrashCloneCfg{})).wantGrants("after a power failure", "alice", "bob")
	})
}

func TestAdministrativeRecordsSurviveFullDisk(t *testing.T) {
	var full atomic.Bool
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWriteAt {
			return syscall.ENOSPC
		}
		return nil
	}))
	run(t, Config{Level: Writes, FS: disk, Spare: func() int64 { return 0 }}, func(w *world) {
		w.grant("alice")
		w.wantGrants("on a nearly full disk", "alice")
		full.Store(true)
		w.grant("bob")
		synctest.Wait()
		if w.Err() == nil {
			t.Error("a failed write is not reported")
		}
		full.Store(false)
		w.put("k")
		w.wantGrants("once there is space", "alice", "bob")
		if err := w.Err(); err != nil {
			t.Error(err)
		}
	})
}

// TestOperatorRecords: they too survive traffic and a power failure, on their node and on its heir.
func TestOperatorRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(where string, w *world) {
			if got := w.ask(&pontoonpb.AuditRequest{User: "olga"}).Lines; len(got) != 1 {
				t.Errorf("%s: found %q, want one record", where, got)
			}
		}
		disk := vfs.NewCrashableMem()
		w := startLog(t, 1, disk)
		w.Record(operatorSplit("olga"))
		synctest.Wait()
		check("after a power failure", startLog(t, 1, disk.CrashClone(vfs.CrashCloneCfg{})))
		for range 300 {
			w.put("k")
			time.Sleep(2 * gatherTime)
		}
		check("after traffic", w)

		heir := startLog(t, 2, vfs.NewMem())
		if err := heir.Inherit(t.Context(), w.HandOver, false); err != nil {
			t.Fatal(err)
		}
		check("on the heir", heir)
		offered, err := w.HandOver(t.Context(), &pontoonpb.AuditFilesRequest{})
		if err != nil || slices.ContainsFunc(offered.Files, (*pontoonpb.AuditFile).GetOperators) {
			t.Errorf("an heir of 0.9.0 is offered %v, with the error %v", offered, err)
		}
	})
}

// TestOperatorFilesInAdminDirectory: log shippers find administrative records by that directory. It must be durable even
// if no other series has synced it.
func TestOperatorFilesInAdminDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wantDurable := func(disk *vfs.MemFS, path string) {
			if _, err := disk.CrashClone(vfs.CrashCloneCfg{}).Stat(path); err != nil {
				t.Errorf("after a power failure: %v", err)
			}
		}
		disk := vfs.NewCrashableMem()
		w := startLog(t, 1, disk)
		w.Record(operatorSplit("olga"))
		synctest.Wait()
		wantDurable(disk, "/audit/admin/operators/000001.jsonl")

		onlyOperators := func(ctx context.Context, r *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
			resp, err := w.HandOver(ctx, r)
			if err != nil {
				return nil, err
			}
			resp.Files = slices.DeleteFunc(resp.Files, func(f *pontoonpb.AuditFile) bool { return !f.Operators })
			return resp, nil
		}
		heirDisk := vfs.NewCrashableMem()
		if err := startLog(t, 2, heirDisk).Inherit(t.Context(), onlyOperators, false); err != nil {
			t.Fatal(err)
		}
		wantDurable(heirDisk, "/audit/inherited/1/admin/operators/000001.jsonl")
	})
}

func TestOperatorCannotFillRootsRoom(t *testing.T) {
	r := newRing()
	for r.push(entry{class: operatorChange, lines: make([]byte, 1000)}) {
	}
	if !r.push(entry{class: rootChange, lines: make([]byte, 1000)}) {
		t.Error("root's record is lost")
	}
}

func TestOperatorBudget(t *testing.T) {
	run(t, Config{}, func(w *world) {
		admitted := func(c Call) (n int) {
			for ; n < 100_000; n++ {
				if _, err := w.Admit(c); err != nil {
					break
				}
			}
			return n
		}
		split := operatorSplit("olga")
		if n := admitted(split); n < 15_000 || n > 25_000 {
			t.Errorf("%d changes are admitted at once", n)
		}
		if _, err := w.Admit(split); !IsRefusal(err) {
			t.Errorf("got %v, want a refusal, of which only a few get a line", err)
		}

		root, preview, check := split, split, split
		root.Operator = false
		preview.Request = &pontoonpb.RangeSplitRequest{Preview: true}
		check.Method = pontoonpb.Admin_RangeCheck_FullMethodName
		for name, c := range map[string]Call{"root": root, "a preview": preview, "a check": check, "another operator": operatorSplit("otto")} {
			if _, err := w.Admit(c); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}

		time.Sleep(100 * time.Second)
		if n := admitted(split); n < 80 || n > 150 {
			t.Errorf("%d changes are admitted after 100 seconds", n)
		}
	})
}

// TestOperatorRefund: an operator pays for exactly the calls that enter its series.
func TestOperatorRefund(t *testing.T) {
	for name, tc := range map[string]struct {
		err      error
		refunded bool
	}{
		"success": {nil, false},
		"unknown": {context.Canceled, false},
		"failure": {rpctypes.ErrGRPCEmptyKey, true},
		"denial":  {rpctypes.ErrGRPCPermissionDenied, true},
	} {
		run(t, Config{}, func(w *world) {
			split := operatorSplit("olga")
			last := split
			for {
				charged, err := w.Admit(split)
				if err != nil {
					break
				}
				last.Charged = charged
			}
			last.Err = tc.err
			w.Record(last)
			if _, err := w.Admit(split); (err == nil) != tc.refunded {
				t.Errorf("%s: the next call gets %v", name, err)
			}
		})
	}
}
