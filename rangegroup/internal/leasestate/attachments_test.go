package leasestate

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestSmallWritesCount: very many small keys with a lease take no more of an entry than the limits count for
// them.
func TestSmallWritesCount(t *testing.T) {
	w := eval.Write{Key: ids.UserKey([]byte("k123456")), Incarnation: 1 << 62, Version: storage.Version{
		Mod: 1 << 40, Create: 1 << 40, Version: 1, Lease: 1 << 60, Op: 200_000,
	}}
	ws := storage.NewWriteSet()
	empty := len(ws.Bytes())
	ws.PutVersion(w.Key, &w.Version)
	WriteKey(ws, &w)
	if takes, counts := len(ws.Bytes())-empty, eval.WritesSize([]eval.Write{w}); takes > counts {
		t.Errorf("a write takes %d bytes, and counts as %d", takes, counts)
	}
}

// Otherwise a Prepare that names a lease without writing a key would register its range over and over.
func TestAnyRegistrationCoversNoKeys(t *testing.T) {
	leases := NewAttachments(nil, nil)
	g := &Registration{id: 1, span: ids.UserSpan([]byte("a"), nil)}
	leases.Add(g)
	if leases.Registered(1, ids.Span{}) != g || leases.Registered(2, ids.Span{}) != nil {
		t.Error("the zero span must be covered for exactly the registered lease")
	}
}
