package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestParseAutoCompaction(t *testing.T) {
	for _, c := range []struct {
		mode, retention string
		want            AutoCompaction
		bad             bool
	}{
		{mode: "periodic", retention: "0", want: AutoCompaction{Mode: "periodic"}},
		{mode: "periodic", retention: "8", want: AutoCompaction{Mode: "periodic", Period: 8 * time.Hour}},
		{mode: "periodic", retention: "9m", want: AutoCompaction{Mode: "periodic", Period: 9 * time.Minute}},
		{mode: "revision", retention: "1000", want: AutoCompaction{Mode: "revision", Revisions: 1000}},
		{mode: "revision", retention: "8h", bad: true},
		{mode: "periodic", retention: "-1", bad: true},
		{mode: "periodic", retention: "soon", bad: true},
		{mode: "sometimes", retention: "1", bad: true},
	} {
		got, err := ParseAutoCompaction(c.mode, c.retention)
		if err != nil != c.bad || err == nil && got != c.want {
			t.Errorf("%s %s: %+v, %v", c.mode, c.retention, got, err)
		}
	}
}

// TestRevisionCompactionAfterRestart: the revisions from before a restart count, also if nothing is written after
// it, and if the flags are new.
func TestRevisionCompactionAfterRestart(t *testing.T) {
	longtest.Skip(t)
	keep := AutoCompaction{Mode: CompactRevision, Revisions: 10}
	for _, first := range []AutoCompaction{keep, {}} {
		synctest.Test(t, func(t *testing.T) {
			ms := machines(t, 1)
			m := ms[0]
			m.cfg.AutoCompaction = first
			startAll(ms)
			for range 30 {
				if _, err := m.n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")}); err != nil {
					t.Fatal(err)
				}
			}
			m.stop()
			m.cfg.AutoCompaction = keep
			startAll(ms)
			time.Sleep(5*time.Minute + 5*time.Second)
			if floor := m.n.client.Floor(); floor != 21 {
				t.Errorf("first with %+v: compacted at %d of 31, want 21", first, floor)
			}
		})
	}
}
