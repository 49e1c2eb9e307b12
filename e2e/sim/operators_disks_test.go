package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// The disks of TestOperators hold the values of their node's replicas, and other files. They leave out the engine's
// logs, which would dwarf so little data.

// worldDisks has the disks by node, and the size of each key's value.
type worldDisks struct {
	of     [worldNodesMax + 1]worldDisk
	values [Keys]int64
	total  int64
	filled atomic.Bool // the values have been written
}

type worldDisk struct {
	capacity    int64
	data, other atomic.Int64
}

func (d *worldDisk) free() int64 { return d.capacity - d.data.Load() - d.other.Load() }

// reportsWithin is the time in which placement learns of a change of free space.
const reportsWithin = 2500 * time.Millisecond

func (d *worldDisks) draw(rng *rand.Rand) {
	for k := range d.values {
		d.values[k] = 1 << (10 + rng.IntN(6))
		d.total += d.values[k]
	}
	for i := range d.of {
		d.of[i].capacity = d.total * pickOne[int64](rng, 2, 3, 3, 3, 6)
	}
}

// disk measures a node's disk and returns it.
func (w *world) disk(i int) *worldDisk {
	d := &w.disks.of[i]
	if w.disks.filled.Load() && i <= w.Size() {
		if p := w.Node(i).Process(); p != nil {
			var data int64
			for _, s := range p.Statuses() {
				data += w.disks.sizeOf(s.Descriptor)
			}
			d.data.Store(data)
		}
	}
	return d
}

// diskFree implements node.Config.DiskFree. It fails the test if the node is full, even if no put would notice in time.
func (w *world) diskFree(i int) (free, total uint64, err error) {
	d := w.disk(i)
	if d.free() < d.capacity/20 {
		w.t.Errorf("node %d is full: %d of %d bytes are free", i, d.free(), d.capacity)
	}
	return uint64(max(d.free(), 0)), uint64(d.capacity), nil
}

func (d *worldDisks) sizeOf(r *ids.Descriptor) (bytes int64) {
	for k, size := range d.values {
		if r != nil && r.ID != ids.PlacementRange && r.Span.Contains(ids.UserKey([]byte(Key(k)))) {
			bytes += size
		}
	}
	return bytes
}

// writeValues gives each key an incompressible value.
func (w *world) writeValues() {
	random := rand.NewChaCha8([32]byte{})
	for k, size := range w.disks.values {
		value := make([]byte, size)
		_, _ = random.Read(value) // never fails
		w.must(errorOf(w.Node(1).KV().Put(auth.AsNode(context.Background()), &pb.PutRequest{Key: []byte(Key(k)), Value: value})))
	}
	w.disks.filled.Store(true)
}

// fillDisks lets other files use up most of the free space of none, half or all of the disks. Every node still
// accepts replicas. The cluster must be at rest.
func (w *world) fillDisks() {
	share := pickOne(w.rng, 0, 0.5, 1, 1)
	for i := 1; i <= worldNodesMax; i++ {
		if d := w.disk(i); w.rng.Float64() < share {
			w.tight = true
			d.other.Store(d.free() - d.capacity/9 - w.rng.Int64N(w.disks.total*2/3))
			w.Logf("node %d has %d of %d bytes free; all values take %d", i, d.free(), d.capacity, w.disks.total)
		}
	}
	if w.tight {
		time.Sleep(reportsWithin)
	}
}

// freeSpace deletes some of the other files on each disk that cannot take one of the ranges that it lacks. It reports
// whether there was such a disk.
func (w *world) freeSpace() (freed bool) {
	ranges := w.directory()
	for _, i := range w.live() {
		d := w.disk(i)
		tooLarge := func(r *ids.Descriptor) bool {
			_, has := r.On(w.Node(i).id)
			return !has && d.free()-w.disks.sizeOf(r) < d.capacity/9
		}
		if d.other.Load() > 0 && slices.ContainsFunc(ranges, tooLarge) {
			d.other.Store(max(d.other.Load()-w.disks.total/3, 0))
			freed = true
		}
	}
	w.Logf("disk space was freed: %v", freed)
	time.Sleep(reportsWithin)
	return freed
}

func hasShortfall(o *pontoonpb.OverviewResponse) bool {
	return slices.ContainsFunc(o.Warnings, func(p *pontoonpb.Problem) bool { return p.Kind == "replicas-do-not-fit" })
}

// probe puts an empty value beside a random key, which must not be rejected for lack of space.
func (w *world) probe() {
	ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), time.Second)
	defer cancel()
	_, err := w.Node(pickOne(w.rng, w.live()...)).KV().Put(ctx, &pb.PutRequest{Key: []byte(Key(w.rng.IntN(Keys)) + "-probe")})
	if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
		w.t.Fatalf("a put was rejected: %v", err)
	}
}
