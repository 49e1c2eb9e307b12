package node

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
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

// TestRaisedRetentionOutlastsSequencer has more nodes than replicas. All of them have flags that would compact much sooner.
func TestRaisedRetentionOutlastsSequencer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 4)
		for _, m := range ms {
			m.cfg.AutoCompaction = AutoCompaction{Mode: CompactPeriodic, Period: 2 * time.Second}
			m.cfg.Replicas = 3
		}
		startAll(ms)
		i := slices.IndexFunc(ms, func(m *machine) bool { return m.n.ID() == ms[0].n.Sequencer() })
		sequencer, n := ms[i], ms[(i+1)%len(ms)].n
		put := func() int64 {
			t.Helper()
			resp, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")})
			if err != nil {
				t.Fatal(err)
			}
			return resp.Header.Revision
		}
		set := func(r *pontoonpb.RetentionSetRequest) {
			t.Helper()
			if _, err := n.Admin().RetentionSet(t.Context(), r); err != nil {
				t.Fatal(err)
			}
		}
		expect := func(after time.Duration, floor int64, text string) *pontoonpb.OverviewResponse {
			t.Helper()
			time.Sleep(after)
			o, err := n.Admin().Overview(t.Context(), &pontoonpb.OverviewRequest{})
			if c := o.GetCompaction(); c.GetCompactRevision() != floor || !strings.HasPrefix(c.GetText(), text) {
				t.Fatalf("got %v, %v; want %q and a compaction at %d", c, err, text, floor)
			}
			return o
		}
		first := put()
		expect(8*time.Second, first, "retention 2s (by flags);")

		second := put()
		time.Sleep(1900 * time.Millisecond)
		set(&pontoonpb.RetentionSetRequest{PeriodMs: 30_000})
		o := expect(5*time.Second, first, "retention 30s;")
		if !slices.ContainsFunc(o.Events, func(e *pontoonpb.Event) bool { return e.Text == "the retention was set to 30s" }) {
			t.Errorf("the events are %v", o.Events)
		}
		sequencer.stop()
		time.Sleep(10 * time.Second)
		third := put()
		expect(12*time.Second, first, "retention 30s;")
		expect(4*time.Second, second, "retention 30s;")

		set(&pontoonpb.RetentionSetRequest{Off: true})
		expect(35*time.Second, second, "retention off;")
		set(&pontoonpb.RetentionSetRequest{UseFlags: true})
		expect(3*time.Second, third, "retention 2s (by flags);")
	})
}

// TestSalvagedCopyIgnoresRetention: a salvage may need history that the cluster would compact next.
func TestSalvagedCopyIgnoresRetention(t *testing.T) {
	for _, never := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ms := machines(t, 1)
			ms[0].cfg.AutoCompaction.Never = never
			startAll(ms)
			n := ms[0].n
			_, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")})
			noError(t, err)
			_, err = n.Admin().RetentionSet(t.Context(), &pontoonpb.RetentionSetRequest{PeriodMs: 1000})
			noError(t, err)
			time.Sleep(10 * time.Second)
			if floor := n.client.Floor(); floor > 0 == never {
				t.Errorf("never: %v, compacted at %d", never, floor)
			}
		})
	}
}
