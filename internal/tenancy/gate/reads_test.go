package gate

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// adopted closes the prefix b/, without b/e/.
func adopted() map[string][]byte {
	spans, _ := json.Marshal([]Span{{[]byte("b/"), []byte("b/e/")}, {[]byte("b/e0"), []byte("b0")}})
	return map[string][]byte{ClosedSetting + "x": spans}
}

func TestWhoMayRead(t *testing.T) {
	cases := []struct {
		key, end       string
		whole, partial Reader // the first that may read
	}{
		{"b/1", "", Root, Adopter},
		{"b/", "b0", Root, Adopter},
		{"b/d", "b/f", Root, Adopter},
		{"a", "b0", User, User},
		{"b/", "\x00", User, User},
		{"b/e/", "b/e0", Tenant, Tenant},
		{"a", "b/", Tenant, Tenant},
		{"b0", "", Tenant, Tenant},
	}
	synctest.Test(t, func(t *testing.T) {
		for _, partial := range []bool{false, true} {
			settings := adopted()
			if partial {
				settings[PartialSetting+"x"] = []byte(PartialValue)
			}
			g := gateOf(settings)
			for _, c := range cases {
				get := &pb.RangeRequest{Key: []byte(c.key), RangeEnd: []byte(c.end)}
				op := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}}
				nested := &pb.TxnRequest{Success: []*pb.RequestOp{TxnOp(&pb.TxnRequest{Failure: []*pb.RequestOp{op}})}}
				compare := &pb.TxnRequest{Compare: []*pb.Compare{{Key: get.Key, RangeEnd: get.RangeEnd}}}
				for by := Tenant; by <= Adopter; by++ {
					want := by >= c.whole && !partial || by >= c.partial
					for _, request := range []any{get, nested, compare} {
						if err := g.Admit(t.Context(), request, by); (err == nil) != want || g.AdmitNow(request) != (c.whole == Tenant) {
							t.Errorf("partial: %t: reader %d gets %v for %v", partial, by, err, request)
						}
					}
					if err := g.Reads(by).Check(get.Key, get.RangeEnd); (err == nil) != want {
						t.Errorf("partial: %t: reader %d gets %v for a watch of %v", partial, by, err, get)
					}
				}
			}
		}
	})
}

func TestLeftoverPartialSettingClosesNothing(t *testing.T) {
	g := gateOf(map[string][]byte{PartialSetting + "x": []byte(PartialValue)})
	if err := g.Admit(t.Context(), &pb.RangeRequest{Key: []byte("b/1")}, Tenant); err != nil || g.Adopting() {
		t.Errorf("got %v, expected an open gate", err)
	}
}

// cluster is the surroundings of one node's gate.
type cluster struct {
	settings map[string][]byte
	cutOff   bool
	leaderAt time.Time // fetches wait until then
	saved    []byte
}

func (c *cluster) start() *Gate {
	return New(Deps{
		Fetch: c.fetch, ReachesQuorum: func() bool { return !c.cutOff }, Changed: func() {},
		Save: func(value []byte) { c.saved = value }, Saved: c.saved,
	})
}

func (c *cluster) fetch(ctx context.Context) (map[string][]byte, error) {
	if c.cutOff {
		<-ctx.Done()
	}
	clock.Sleep(ctx, time.Until(c.leaderAt))
	return c.settings, ctx.Err()
}

// timedGet reads a key that adopted closes.
func timedGet(g *Gate, serializable bool, timeout time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	began := time.Now()
	err := g.Admit(ctx, &pb.RangeRequest{Key: []byte("b/1"), Serializable: serializable}, User)
	return time.Since(began), err
}

func isHidden(err error) bool { return status.Code(err) == codes.FailedPrecondition }

// A node is cut off while the prefix is closed, and is slow to find the leader when it reconnects.
func TestReadsNeedRecentSettings(t *testing.T) {
	for _, serializable := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := &cluster{}
			g := c.start()
			for range 5 {
				g.Update(nil, time.Now())
				time.Sleep(RecentFor / 2)
				if !g.AdmitNow(&pb.RangeRequest{Key: []byte("b/1")}) {
					t.Fatal("a node that reports regularly has to fetch")
				}
			}
			c.cutOff, c.settings = true, adopted()
			time.Sleep(RecentFor / 2)
			if took, err := timedGet(g, serializable, time.Minute); (err == nil) != serializable || serializable && took > 0 {
				t.Errorf("serializable: %t: without a quorum, a read gets %v after %v", serializable, err, took)
			}
			c.cutOff, c.leaderAt = false, time.Now().Add(3*staleWait)
			if _, err := timedGet(g, serializable, time.Minute); !isHidden(err) {
				t.Errorf("serializable: %t: after reconnecting, a read gets %v", serializable, err)
			}
		})
	}
}

func TestSerializableReadsOutlastStalledQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{leaderAt: time.Now().Add(time.Hour)}
		g := c.start()
		var total time.Duration
		for _, timeout := range []time.Duration{time.Millisecond, time.Second, time.Minute, time.Minute} {
			took, err := timedGet(g, true, timeout)
			if total += took; err != nil || total > catchUpMax {
				t.Fatalf("got %v after %v in all", err, total)
			}
		}
		c.cutOff = true
		g.CheckQuorum()
		*c = cluster{settings: adopted()}
		if _, err := timedGet(g, true, time.Minute); !isHidden(err) {
			t.Errorf("after a later outage, a read gets %v", err)
		}
	})
}

func TestRestartWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{}
		for _, settings := range []map[string][]byte{adopted(), nil} {
			c.cutOff, c.settings = false, settings
			c.start().Update(nil, time.Now())
			c.cutOff = true
			g := c.start()
			if _, err := timedGet(g, true, time.Minute); isHidden(err) != (settings != nil) {
				t.Errorf("with the settings %s, a read gets %v", settings, err)
			}
			if g.AdmitNow(&pb.PutRequest{Key: []byte("other")}) {
				t.Error("the settings of an earlier process admit a write")
			}
		}
	})
}

func TestExportSeesAdoptionThatHasEnded(t *testing.T) {
	for prefix, overlaps := range map[string]bool{"b/": true, "c/": false} {
		synctest.Test(t, func(t *testing.T) {
			c := &cluster{}
			g := c.start()
			export := g.Export(prefix, false)
			if err := export.Check(t.Context()); err != nil {
				t.Fatal(err)
			}
			g.Update([]*pontoonpb.SettingRecord{{Name: ClosedSetting + "x", Value: adopted()[ClosedSetting+"x"]}}, time.Now())
			if err := export.Check(t.Context()); isHidden(err) != overlaps {
				t.Errorf("the export of %s gets %v", prefix, err)
			}
			if err := g.Export(prefix, false).Check(t.Context()); err != nil {
				t.Errorf("a later export of %s gets %v", prefix, err)
			}
		})
	}
}

func TestOldReportChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, sent := gateOf(nil), time.Now()
		time.Sleep(time.Second)
		g.Update(nil, time.Now())
		g.Update([]*pontoonpb.SettingRecord{{Name: ClosedSetting + "x", Value: adopted()[ClosedSetting+"x"]}}, sent)
		if g.Adopting() {
			t.Error("a report from before the cut closes the prefix again")
		}
	})
}

// BenchmarkAdmitNow is what the gate adds to a get of another prefix.
func BenchmarkAdmitNow(b *testing.B) {
	for name, settings := range map[string]map[string][]byte{"none": nil, "standby": adopted()} {
		b.Run(name, func(b *testing.B) {
			g, get := gateOf(settings), &pb.RangeRequest{Key: []byte("other")}
			g.Update(nil, time.Now())
			b.ReportAllocs()
			for b.Loop() {
				g.AdmitNow(get)
			}
		})
	}
}
