package audit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestUnseal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLog(t, 1, vfs.NewMem())
		stays, leaves := func() bool { return true }, func() bool { return false }
		if !l.Unseal(leaves) {
			t.Error("a log without a seal is not open")
		}
		l.sealAndDrain(t.Context())
		sealedAgain := func() bool {
			l.sealAndDrain(t.Context())
			return true
		}
		if l.Unseal(leaves) || l.Unseal(sealedAgain) || l.Enter() {
			t.Error("the seal of a leaving node has ended")
		}
		if !l.Unseal(stays) || !l.Enter() {
			t.Error("the node stays, but its log is sealed")
		}
	})
}

func TestFinalCopyAwaitsCallsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leaving, heir := startLog(t, 1, vfs.NewMem()), startLog(t, 2, vfs.NewMem())
		if err := heir.Inherit(t.Context(), leaving.HandOver, false); err != nil {
			t.Fatal(err)
		}
		if !leaving.Enter() {
			t.Fatal("an ordinary copy has sealed the log")
		}
		time.AfterFunc(drainTimeout/2, func() {
			leaving.put("slow")
			leaving.Leave()
		})
		if err := heir.Inherit(t.Context(), leaving.HandOver, true); err != nil {
			t.Fatal(err)
		}
		if got := mergedLines(t, &pontoonpb.AuditRequest{}, heir); len(got) != 1 {
			t.Errorf("the heir has the records %q, want that of the slow call", got)
		}
		if leaving.Enter() {
			t.Error("a call is served after the final copy")
		}
		time.Sleep(SealTime)
		if !leaving.Enter() {
			t.Error("the seal does not expire")
		}
		// That call never ends, which must not prevent a removal.
		if err := heir.Inherit(t.Context(), leaving.HandOver, true); err != nil {
			t.Error(err)
		}
	})
}
