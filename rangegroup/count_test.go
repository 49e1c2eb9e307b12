package rangegroup

import (
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const blobBytes = 32 << 10

// blobFS counts the separated values that are read from it.
type blobFS struct {
	vfs.FS
	loads atomic.Int64
}

func (fs *blobFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err == nil && strings.HasSuffix(name, ".blob") {
		f = blobFile{f, fs}
	}
	return f, err
}

type blobFile struct {
	vfs.File
	fs *blobFS
}

func (f blobFile) ReadAt(p []byte, off int64) (int, error) {
	f.fs.loads.Add(int64(len(p) / blobBytes))
	return f.File.ReadAt(p, off)
}

// blobWorld has one replica with separated values, and no room to cache them. Revision 2 creates most keys, and each
// later one updates, deletes or creates a few.
type blobWorld struct {
	*statsWorld
	fs *blobFS
}

func newBlobWorld(t *testing.T) blobWorld {
	w := blobWorld{newStatsWorld(t, 1), &blobFS{FS: vfs.NewMem()}}
	threshold.Set("rangestats.bucketBytes", 80*blobBytes)
	state, _, err := w.h.engine.Range(3)
	w.must(err)
	e, err := storage.Open(storage.Config{Dir: "data", FS: w.fs, CacheBytes: 64 << 10, MemTableBytes: 32 << 20})
	w.must(err)
	t.Cleanup(func() { _ = e.Close() })
	w.must(e.SeparateValues())
	w.h = newTestHost(e, w.h.seq)
	w.commit(func(b *storage.Batch) { b.CreateRange(state) })
	w.crash(0)
	value := make([]byte, blobBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	for _, keys := range []int{statsKeys * 3 / 4, 6, 6, 6, 6} {
		w.revision++
		ws := storage.NewWriteSet()
		for _, k := range w.rng.Perm(statsKeys)[:keys] {
			v := storage.Version{Mod: w.revision, Create: w.revision, Version: 1, Value: value}
			if old, live := w.liveAt(k, w.revision); live && k%3 == 0 {
				v = storage.Version{Mod: w.revision, Tombstone: true}
			} else if live {
				v.Create, v.Version = old.Create, old.Version+1
			}
			ws.PutVersion(statsKey(k), &v)
			w.versions[k] = append(w.versions[k], v)
		}
		header := logentry.Header{Kind: logentry.Writes, First: w.revision, Last: w.revision}
		w.apply(w.replicas[0], append(header.Append(nil), ws.Bytes()...))
	}
	w.must(e.Compact(t.Context()))
	w.fs.loads.Store(0)
	w.scanAll(w.replicas[0])
	return w
}

// expect checks the count of a request, and that only the values of its page were loaded.
func (w blobWorld) expect(r *pb.RangeRequest, count int64) {
	w.t.Helper()
	keys, values := w.count(eval.RangeSpan(r), ids.Revision(r.Revision)), eval.PlanRange(r).Limit
	if loads := w.fs.loads.Swap(0); count != keys || loads != min(keys, values) {
		w.t.Fatalf("%v: counted %d keys and loaded %d values, want %d and %d", r, count, loads, keys, min(keys, values))
	}
}

// TestCountsLoadNoValues covers whole buckets, the rest of a bucket, notes of earlier counts, and single keys.
func TestCountsLoadNoValues(t *testing.T) {
	longtest.Skip(t)
	w := newBlobWorld(t)
	for k := range statsKeys {
		w.h.counts.Forget()
		key := ids.EtcdKey(statsKey(k))
		for at := ids.Revision(2); at <= w.revision; at++ {
			for _, r := range []*pb.RangeRequest{
				{Key: key, CountOnly: true}, {Key: key, RangeEnd: []byte{0}, CountOnly: true}, {Key: key, RangeEnd: []byte{0}, Limit: 1},
			} {
				r.Revision = int64(at)
				part, err := w.h.Read(t.Context(), 3, eval.RangeSpan(r), at, eval.PlanRange(r))
				w.must(err)
				w.expect(r, part.Count)
			}
		}
	}
}
