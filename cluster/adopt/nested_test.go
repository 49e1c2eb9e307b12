package adopt

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// adoptInto makes a source reject a copier's reads of a key, as a Pontoon does that is adopting it.
func (w *world) adoptInto(src *fake, key string) {
	w.before = func(l link, req any) error {
		txn, _ := req.(*pb.TxnRequest)
		for _, op := range txn.GetSuccess() {
			read := op.GetRequestRange()
			if l.to == src && read.GetCountOnly() && within([]byte(key), read.Key, read.RangeEnd) {
				return status.Error(codes.FailedPrecondition, "the key is being adopted")
			}
		}
		return nil
	}
}

func TestSourceThatIsAdoptingIsRefused(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.adoptInto(w.sources["a"], "/r/nested/key")
		spec := w.specs[0]
		_, err := w.adopter(unlimited).Plan(t.Context(), spec)
		w.wantError(err, nestedRemedy)
		spec.Exclude = append(spec.Exclude, "/r/nested/")
		_, err = w.adopter(unlimited).Plan(t.Context(), spec)
		w.must(err)
	})
}

func TestStandbyStopsWhenSourceBeginsAdopting(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.adoptInto(src, "/r/nested/key")
		src.put("/r/nested/key", "partial", 0)
		w.wantError(w.cut(unlimited, stopSource), nestedRemedy)
		nested := gate.Prefix("/blue/nested/")
		if kvs := w.dst.at(0, nested.Start, nested.End); len(kvs) > 0 {
			w.failf("the copy has %v", kvs)
		}
		w.before = nil // the other adoption is cut
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

// Nobody has to restart a standby after an adoption into its source.
func TestStandbyResumesAfterSourceHasAdopted(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.adoptInto(src, "/r/nested/key")
		src.put("/r/nested/key", "value", 0)
		ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Minute)
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- w.adopter(unlimited).Follow(ctx, "a") }()
		state := func() (problem string, copied bool) {
			w.locked(func() { copied = w.dst.live["/blue/nested/key"] != nil })
			return w.record("a").Error, copied
		}

		time.Sleep(time.Minute)
		if problem, copied := state(); copied || !strings.Contains(problem, nestedRemedy) {
			w.t.Errorf("during the source's adoption: copied: %v, problem: %q", copied, problem)
		}
		w.locked(func() { w.before = nil })
		if err := <-done; ctx.Err() == nil {
			w.t.Fatalf("the standby has stopped: %v", err)
		}
		if problem, copied := state(); !copied || problem != "" {
			w.t.Errorf("afterwards: copied: %v, problem: %q", copied, problem)
		}
	})
}
