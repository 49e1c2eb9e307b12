package gate

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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

// A node is cut off while the prefix is closed.
func TestReadsNeedRecentSettings(t *testing.T) {
	for _, serializable := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var settings map[string][]byte
			connected := 3
			g := New(Deps{Connected: func() int { return connected }, Changed: func() {}, Fetch: func(ctx context.Context) (map[string][]byte, error) {
				if connected == 1 {
					<-ctx.Done()
				}
				return settings, ctx.Err()
			}})
			get := &pb.RangeRequest{Key: []byte("b/1"), Serializable: serializable}
			admit := func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				return g.Admit(ctx, get, User)
			}
			for range 5 {
				g.Update(nil, time.Now())
				time.Sleep(RecentFor / 2)
				if !g.AdmitNow(get) {
					t.Fatal("a node that reports regularly has to fetch")
				}
			}
			connected, settings = 1, adopted()
			time.Sleep(RecentFor / 2)
			if err := admit(); g.AdmitNow(get) || (err == nil) != serializable {
				t.Errorf("without a quorum, %v gets %v", get, err)
			}
			if began := time.Now(); serializable && (admit() != nil || time.Since(began) > 0) {
				t.Error("each serializable read waits for the quorum")
			}
			connected = 3
			if admit() == nil {
				t.Errorf("%v is served after reconnecting", get)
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
