package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/backup/internal/tenant"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// orphanTTL is the time to live in seconds of a lease that a key names and that is gone. Without a record,
// nothing would ever delete the key.
const orphanTTL = 60

// Snapshot is a cut as etcd's database file. The file itself does not exist: it is written from the sorted
// versions for each reader, each time the same.
type Snapshot struct {
	ID       uint64
	Revision ids.Revision
	Floor    ids.Revision // compaction floor
	// LastWrite is the revision of the newest version in the file. A compaction may have removed a later deletion.
	LastWrite ids.Revision
	Size      int64 // of the file
	Versions  int
	Auth      etcdfile.Auth
	Contents  *pontoonpb.SnapshotContents

	scope   Scope
	disk    *diskio.Disk
	sorted  *sorter
	buckets []etcdfile.Bucket
	layout  etcdfile.Layout
}

// save reads a cut into the sorter of a turn.
func (s *Service) save(ctx context.Context, c *cut, own *turn, o *Options) (_ *Snapshot, err error) {
	sorted := own.sorted
	auth, err := s.cfg.Auth(ctx)
	if err != nil {
		return nil, err
	}
	if o.Scope.whole() {
		auth = saved.At(auth, c.at)
		auth.Floors = saved.Floors(auth.Tenants, auth, c.at)
	} else if err := c.hidePredecessors(&auth, o); err != nil {
		return nil, err
	} else {
		c.hideCompacted(auth.Floors, o.Scope)
	}
	if !o.Scope.withinTenant(auth.Tenants) { // a tenant's start already hides its predecessors
		if err := s.hideDeleted(ctx, c); err != nil {
			return nil, err
		}
	}
	collect := collector{sorted: sorted, scope: o.Scope, namespaces: auth.Namespaces(), attached: tenant.Leases{}, blank: []byte{0}}
	namespaces, err := o.Scope.overlapping(collect.namespaces)
	if err != nil {
		return nil, err
	}
	job := beginJob(s.cfg.IO)
	err = c.read(ctx, o.Scope.Span(), func(ev *kvevent.Event) error {
		if o.Progress != nil {
			o.Progress(sorted.bytes)
		}
		if err := job.Pace(ctx, len(ev.Key)+len(ev.Value)); err != nil {
			return err
		}
		return collect.add(ev)
	})
	if err == nil {
		err = collect.finish(c.at)
	}
	if err != nil {
		return nil, err
	}
	if !o.Scope.whole() && collect.last == 0 && namespaces == 0 {
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: no key or tenant has the prefix %q: check its spelling", o.Scope.Prefix)
	}
	// A lease that is granted later than this has no key in the cut.
	var records []etcdfile.Lease
	err = own.await(ctx, func() (err error) {
		records, err = s.listLeases(ctx, c.at, collect.attached)
		return err
	})
	if err != nil {
		return nil, err
	}
	meta := etcdfile.Meta{Floor: c.floor, Leases: withOrphans(records, collect.attached)}
	if o.Scope.whole() {
		meta.Auth = auth
		if meta.Members, err = s.cfg.Members(ctx); err != nil {
			return nil, err
		}
		err = insist(ctx, func(ctx context.Context) (err error) {
			meta.Settings, err = s.cfg.Settings(ctx)
			return err
		})
		if err != nil {
			return nil, err
		}
	} else {
		meta.Leases = o.Scope.leases(meta.Leases, collect.attached)
	}
	snap := &Snapshot{
		ID: c.hold, Revision: c.at, Floor: c.floor, LastWrite: collect.last, Versions: sorted.records,
		Contents: &pontoonpb.SnapshotContents{Keys: collect.keys, Leases: int64(len(meta.Leases)), Namespaces: namespaces},
		Auth:     meta.Auth, scope: o.Scope, disk: s.cfg.IO, sorted: sorted, buckets: meta.Buckets(),
	}
	if err := checkBuckets(snap.buckets); err != nil {
		return nil, fmt.Errorf("pontoon: failed to save the leases and users: %w", err)
	}
	if snap.layout, err = etcdfile.Measure(snap.buckets, sorted.lengths); err != nil {
		return nil, err
	}
	snap.Size = snap.layout.Size()
	return snap, nil
}

// hideCompacted raises the floor of an export to its tenant's last compaction, which may have overtaken the cut.
func (c *cut) hideCompacted(floors []etcdfile.Floor, scope Scope) {
	for _, f := range floors {
		if tenancy.Overlap(f.Prefix, []byte(scope.Prefix)) {
			c.floor = max(c.floor, min(f.Revision, c.at))
		}
	}
}

// checkBuckets writes a file without versions to memory, and reads it as a restore does.
func checkBuckets(buckets []etcdfile.Bucket) error {
	layout, err := etcdfile.Measure(buckets, func(func(etcdfile.Revision, int) error) error { return nil })
	if err != nil {
		return err
	}
	written := bytes.NewBuffer(make([]byte, 0, layout.Size()))
	if err := layout.Write(written, buckets, func(func(etcdfile.Revision, []byte) error) error { return nil }); err != nil {
		return err
	}
	f, err := etcdfile.Open(bytes.NewReader(written.Bytes()), layout.Size())
	if err != nil {
		return err
	}
	_, err = f.Content()
	return err
}

// withOrphans adds the leases that only keys know: they were revoked after the cut's revision, and their IDs may
// have been granted again.
func withOrphans(records []etcdfile.Lease, attached tenant.Leases) []etcdfile.Lease {
	records = attached.Resolve(records, orphanTTL)
	slices.SortFunc(records, func(a, b etcdfile.Lease) int { return bytes.Compare(a.Key(), b.Key()) })
	return records
}

// WriteTo writes the file, with its checksum behind it. It may be called again.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	out := &paced{w: w, job: beginJob(s.disk)}
	err := s.layout.Write(out, s.buckets, s.sorted.versions)
	return out.n, err
}

// Hash is etcd's hash of the whole file.
func (s *Snapshot) Hash() (uint32, error) { return etcdfile.Hash(s.buckets, s.sorted.versions) }

// collector turns the events of a cut into etcd's records. Events come in key order, each key's newest
// version first.
type collector struct {
	sorted     *sorter
	scope      Scope
	namespaces []string
	keys       int64         // that live at the cut's revision
	key        []byte        // of the last event
	attached   tenant.Leases // leases of keys that live at the cut's revision
	last       ids.Revision  // greatest revision of a version
	// blank is a key that does not live at the cut's revision: as many zero bytes as it takes.
	blank []byte
}

func (c *collector) add(ev *kvevent.Event) error {
	if !ev.Tombstone && !order.ValidRecord(ev.Rev, ev.Create, ev.Version) {
		return fmt.Errorf("pontoon: invalid version number %d at revision %d: use another node", ev.Version, ev.Rev)
	}
	if live := !ev.Tombstone && !bytes.Equal(c.key, ev.Key); live {
		c.keys++
		if ev.Lease != 0 {
			c.attached.Attach(ev.Lease, ids.EtcdKey(ev.Key), c.namespaces)
		}
		if bytes.Equal(ids.EtcdKey(ev.Key), c.blank) {
			c.blank = append(c.blank, 0) // the next longer one follows in key order, if it exists
		}
	}
	c.key, c.last = ev.Key, max(c.last, ev.Rev)
	if c.scope.Namespace {
		stripped := *ev
		stripped.Key = ids.UserKey(ids.EtcdKey(ev.Key)[len(c.scope.Prefix):])
		ev = &stripped
	}
	return c.sorted.add(recordOf(ev))
}

// finish makes sure that the file's last revision is the cut's. Clients may have seen a revision that no
// change has, after a failover for example. A restored etcd would give it out again.
func (c *collector) finish(at ids.Revision) error {
	if c.last >= at {
		return nil
	}
	kv := etcdfile.KeyValue{Key: c.blank}
	if !c.scope.whole() {
		kv.Key = nil // a tenant's watchers resume from before this revision, and no watch covers the empty key
	}
	return c.sorted.add(etcdfile.Revision{Main: at, Tombstone: true}, kv.Append)
}

// recordOf returns what etcd stores for an event. A tombstone has a key only.
func recordOf(ev *kvevent.Event) (etcdfile.Revision, func([]byte) []byte) {
	kv := etcdfile.KeyValue{Key: ids.EtcdKey(ev.Key)}
	if !ev.Tombstone {
		kv.Create, kv.Mod, kv.Version = ev.Create, ev.Rev, ev.Version
		kv.Value, kv.Lease = ev.Value, ev.Lease
	}
	return etcdfile.Revision{Main: ev.Rev, Sub: ev.Op, Tombstone: ev.Tombstone}, kv.Append
}
