package adopt

import (
	"testing"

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
