package archive

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"google.golang.org/protobuf/proto"
)

var restoresFlag = flag.Int("archive.restores", 25, "number of seeds of TestSharesAddUp")

// leasing is a cluster with many keys, and with leases that end with their keys.
type leasing struct {
	*cluster
	live   map[string]*version
	leases []int64
	owner  leaseowner.Owner // of all leases
	// oldWriters drops the summaries of pieces, as earlier releases do.
	oldWriters bool
	// listing is called before each listing of the leases, and may be nil.
	listing func()
	keys    []*age.HybridIdentity
}

func newLeasing(seed uint64, keys ...*age.HybridIdentity) *leasing {
	var identities []age.Identity
	for _, k := range keys {
		identities = append(identities, k)
	}
	return &leasing{cluster: newCluster(seed, files{}.open(identities...)), live: map[string]*version{}, keys: keys}
}

func numbered(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "k%06d", i)) }

func (c *leasing) put(i, size int, lease int64) {
	c.at++
	v := &version{Key: numbered(i), Rev: c.at, Create: c.at, Version: 1, Lease: lease}
	if old := c.live[string(v.Key)]; old != nil {
		v.Create, v.Version = old.Create, old.Version+1
	}
	for range size {
		v.Value = append(v.Value, byte(c.rng.Uint32()))
	}
	c.all, c.live[string(v.Key)] = append(c.all, v), v
}

// delete deletes a key at the current revision.
func (c *leasing) delete(key []byte, op int) {
	if old := c.live[string(key)]; old != nil {
		old.Replaced = old.Rev == c.at
		c.all = append(c.all, &version{Key: key, Rev: c.at, Op: uint32(op + 1), Tombstone: true})
		delete(c.live, string(key))
	}
}

func (c *leasing) grant() int64 {
	c.leases = append(c.leases, int64(c.rng.Uint64()|1))
	return c.leases[len(c.leases)-1]
}

func (c *leasing) revoke(id int64) {
	c.leases = slices.DeleteFunc(c.leases, func(o int64) bool { return o == id })
	c.at++
	for op, key := range slices.Sorted(maps.Keys(c.live)) {
		if c.live[key].Lease == id {
			c.delete([]byte(key), op)
		}
	}
}

// churn makes random changes to keys, leases and ranges.
func (c *leasing) churn(steps, keys int) {
	for range steps {
		i := c.rng.IntN(keys)
		switch k := c.rng.IntN(24); {
		case k < 7:
			c.put(i, c.rng.IntN(200), 0)
		case k < 13 && len(c.leases) > 0:
			c.put(i, c.rng.IntN(200), c.leases[c.rng.IntN(len(c.leases))])
		case k < 15:
			c.put(i, 10, c.grant())
		case k < 17 && len(c.leases) > 0:
			c.revoke(c.leases[c.rng.IntN(len(c.leases))])
		case k == 17: // one transaction puts the key and deletes it
			c.put(i, 10, 0)
			c.delete(numbered(i), 0)
		case k < 20:
			c.at++
			c.delete(numbered(i), 0)
		case k < 23:
			c.splitLocked(numbered(i))
		default:
			c.mergeLocked()
		}
	}
}

// Write implements Nodes.
func (c *leasing) Write(ctx context.Context, n ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	p, err := c.cluster.Write(ctx, n, t)
	if err == nil && c.oldWriters {
		p.Summary = nil
	}
	return p, err
}

func (c *leasing) backUp(t *testing.T, full bool) *Manifest {
	t.Helper()
	o := c.options(c.keys...)
	o.Nodes, o.Full = c, full
	o.Leases = func(context.Context) (out []Lease, err error) {
		if c.listing != nil {
			c.listing()
		}
		for _, id := range c.leases {
			out = append(out, Lease{ID: id, TTL: grantedTTL, Owner: c.owner})
		}
		return out, nil
	}
	m, err := c.a.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

const grantedTTL = 3600

func prepare(t *testing.T, a *Archive, at, bump ids.Revision) *History {
	t.Helper()
	p, err := a.Point(t.Context(), ids.UserSpace, at)
	if err != nil {
		t.Fatal(err)
	}
	h, err := a.Restore(t.Context(), p, bump, etcdfile.Auth{})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// ring is a new cluster that has each share on consecutive nodes.
type ring struct {
	nodes, replicas, rangeBytes int
	splits                      [][]byte
}

func (r ring) has(node, share int) bool { return (node-share%r.nodes+r.nodes)%r.nodes < r.replicas }

func (r ring) options(from restore.Source, node int) restore.Options {
	return restore.Options{
		Source: from, Scratch: "import", Splits: r.splits, Shares: r.nodes, RangeBytes: r.rangeBytes, RunBytes: 8 << 10,
		Engine: storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 256 << 10},
		Has:    func(share int) bool { return r.has(node, share) }, HasSystem: r.has(node, 0),
		Finish: func(*restore.Result) ([]storage.RangeState, map[string][]byte, error) { return nil, nil, nil },
	}
}

// restored is the content of a node's engine.
type restored struct {
	*restore.Result
	versions      []*kvevent.Event
	index         map[string]*pontoonpb.LeaseKey
	registrations []*pontoonpb.LeaseRegistration
	records       map[int64]*pontoonpb.LeaseRecord
	spans         map[int64][]ids.Span
	system        string // all system keys with their values
}

func (r ring) restore(t *testing.T, from restore.Source, node int) *restored {
	t.Helper()
	opt := r.options(from, node)
	result, err := restore.Run(t.Context(), opt)
	if err != nil {
		t.Fatal(err)
	}
	e, err := storage.Open(opt.Engine)
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	view := e.View()
	defer view.Close()
	n := &restored{
		Result: result, index: map[string]*pontoonpb.LeaseKey{},
		records: map[int64]*pontoonpb.LeaseRecord{}, spans: map[int64][]ids.Span{},
	}
	if err := n.load(view); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *restored) load(view *storage.View) error {
	return errors.Join(
		view.Versions(ids.UserSpace, 0, 1<<62, func(key []byte, v *storage.Version) bool {
			n.versions = append(n.versions, &kvevent.Event{
				Key: bytes.Clone(key), Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version, Lease: v.Lease,
				Tombstone: v.Tombstone, Value: bytes.Clone(v.Value),
			})
			return true
		}),
		view.ScanKeyed(storage.KeyedLeaseKey, ids.UserSpace, func(key, _, value []byte) bool {
			n.index[string(key)] = decode(value, &pontoonpb.LeaseKey{})
			return true
		}),
		view.ScanKeyed(storage.KeyedLease, ids.UserSpace, func(_, _, value []byte) bool {
			n.registrations = append(n.registrations, decode(value, &pontoonpb.LeaseRegistration{}))
			return true
		}),
		view.ScanSystem(ids.LeaseSpan, func(key, value []byte) bool {
			n.system += fmt.Sprintf("%x=%x\n", key, value)
			if id, start, _ := ids.ParseLeaseKey(key); start == nil {
				n.records[id] = decode(value, &pontoonpb.LeaseRecord{})
			} else {
				n.spans[id] = append(n.spans[id], wire.SpanFromProto(decode(value, &pontoonpb.KeySpan{})))
			}
			return true
		}),
	)
}

func decode[M proto.Message](value []byte, m M) M {
	if err := proto.Unmarshal(value, m); err != nil {
		panic(err)
	}
	return m
}

// share returns the share of an addressed key.
func (n *restored) share(key []byte) int {
	i, found := slices.BinarySearchFunc(n.Cuts, ids.EtcdKey(key), bytes.Compare)
	if found {
		i++
	}
	if n.Shares == nil {
		return i
	}
	return n.Shares[i]
}

func dump(events []*kvevent.Event) string {
	var b strings.Builder
	for _, ev := range events {
		fmt.Fprintf(&b, "%q %d.%d %d %d %x %v %x\n",
			ev.Key, ev.Rev, ev.Op, ev.Create, ev.Version, ev.Lease, ev.Tombstone, ev.Value)
	}
	return b.String()
}

// addsUp restores all nodes, and checks that each has exactly its part of want. It returns the first node.
func (r ring) addsUp(t *testing.T, from restore.Source, want []*kvevent.Event) *restored {
	t.Helper()
	first := r.restore(t, from, 0)
	for node := range r.nodes {
		n := r.restore(t, from, node)
		if !slices.EqualFunc(n.Cuts, first.Cuts, bytes.Equal) || !slices.Equal(n.Shares, first.Shares) {
			t.Fatalf("node %d has another layout", node)
		}
		if holds := r.has(node, 0); holds && n.system != first.system || !holds && n.system != "" {
			t.Fatalf("node %d has the lease records\n%s\nand node 0\n%s", node, n.system, first.system)
		}
		own := slices.DeleteFunc(slices.Clone(want), func(ev *kvevent.Event) bool { return !r.has(node, n.share(ev.Key)) })
		if dump(n.versions) != dump(own) {
			t.Fatalf("node %d has\n%s\nwant\n%s", node, dump(n.versions), dump(own))
		}
		n.checkLeases(t, first)
	}
	for _, key := range r.splits {
		if _, ok := slices.BinarySearchFunc(first.Cuts, key, bytes.Compare); !ok {
			t.Errorf("no range begins at %q", key)
		}
	}
	return first
}

// checkLeases checks that the revocation of a lease, as another node has recorded it, finds all of its keys here.
func (n *restored) checkLeases(t *testing.T, holder *restored) {
	t.Helper()
	leased := 0
	for i, ev := range n.versions {
		if ev.Lease == 0 || i > 0 && bytes.Equal(n.versions[i-1].Key, ev.Key) {
			continue
		}
		leased++
		entry, record := n.index[string(ev.Key)], holder.records[ev.Lease]
		if record == nil || entry.GetId() != ev.Lease || entry.GetIncarnation() != record.Incarnation {
			t.Fatalf("%q has lease %x, the index entry %v and the record %v", ev.Key, ev.Lease, entry, record)
		}
		if !slices.ContainsFunc(n.registrations, func(g *pontoonpb.LeaseRegistration) bool {
			return g.Id == ev.Lease && wire.SpanFromProto(g.Span).Contains(ev.Key)
		}) {
			t.Fatalf("%q has no registration", ev.Key)
		}
	}
	if leased != len(n.index) {
		t.Fatalf("%d keys have a lease, and the index has %d", leased, len(n.index))
	}
	for _, g := range n.registrations {
		if !slices.ContainsFunc(holder.spans[g.Id], func(s ids.Span) bool { return s.Covers(wire.SpanFromProto(g.Span)) }) {
			t.Fatalf("the record of lease %x names %v, but it is registered for %v", g.Id, holder.spans[g.Id], g.Span)
		}
	}
}

// unindexed hides all but the methods of restore.Source, as if the history came from a snapshot file.
type unindexed struct{ restore.Source }

// TestSharesAddUp restores random chains of backups on all nodes of random clusters. Together the nodes must
// have what a single node restores, which must be what the cluster had.
//
//longtest:long -archive.restores=10
//longtest:search
func TestSharesAddUp(t *testing.T) {
	longtest.Skip(t)
	first := firstSeed(t)
	for seed := first; seed < first+uint64(longtest.Pick(3, *restoresFlag)); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 3))
			const keys = 120
			c, last := randomChain(t, seed, rng, keys)
			at, bump := last.Revision, ids.Revision(BumpDefault)
			switch rng.IntN(3) {
			case 0:
				bump = 0
			case 1:
				at = 2 + ids.Revision(rng.Int64N(int64(at-1)))
			}
			h := prepare(t, c.a, at, bump)
			truth := history(c.all, ids.UserSpace, h.header.Floor, at, true)
			whole := ring{nodes: 1, replicas: 1, rangeBytes: 4 << 10}.addsUp(t, h, truth)
			r := ring{nodes: 2 + rng.IntN(7), rangeBytes: 1 << (10 + rng.IntN(6))}
			r.replicas = 1 + rng.IntN(min(r.nodes-1, 3))
			for i := rng.IntN(keys); i < keys+10; i += 1 + rng.IntN(keys) {
				r.splits = append(r.splits, ids.EtcdKey(numbered(i)))
			}
			shared := r.addsUp(t, h, whole.versions)
			for id, record := range whole.records {
				if !proto.Equal(shared.records[id], record) {
					t.Errorf("lease %x is %v, and %v in a whole restore", id, shared.records[id], record)
				}
			}
			if rng.IntN(3) == 0 {
				r.addsUp(t, unindexed{h}, whole.versions)
			}
		})
	}
}

// randomChain backs up a cluster that keeps changing, also while a backup runs.
func randomChain(t *testing.T, seed uint64, rng *rand.Rand, keys int) (c *leasing, last *Manifest) {
	c = newLeasing(seed)
	if rng.IntN(3) == 0 {
		c = newLeasing(seed, newIdentity(t))
	}
	c.listing = func() { c.churn(rng.IntN(8), keys) }
	c.put(0, 10, 0)
	backups, steps, upgrading := 1+rng.IntN(6), 150, rng.IntN(4) == 0
	if rng.IntN(6) == 0 { // more than are merged at once
		backups, steps = mergeMax+rng.IntN(2*mergeMax), 6
	}
	for range backups {
		c.churn(rng.IntN(steps), keys)
		c.oldWriters = upgrading && rng.IntN(2) == 0
		last = c.backUp(t, backups < mergeMax && rng.IntN(6) == 0)
	}
	return c, last
}

// TestEndedLeasesStayEnded: old versions name leases that no longer exist. Only a lease that had a key at the
// restored revision may come back.
func TestEndedLeasesStayEnded(t *testing.T) {
	for _, oldWriters := range []bool{false, true} {
		c := newLeasing(1)
		c.oldWriters = oldWriters
		for i := range 8 {
			c.splitLocked(numbered(i))
			c.put(i, 2000, c.grant())
		}
		lease := slices.Clone(c.leases)
		c.revoke(lease[0]) // within the full backup
		c.backUp(t, false)
		c.revoke(lease[1]) // in an earlier increment
		c.backUp(t, false)
		c.revoke(lease[2]) // in the last increment
		c.put(3, 10, 0)    // the key outlives its lease
		c.revoke(lease[3])
		brief := c.grant() // no backup lists it
		c.put(9, 10, brief)
		during := c.at
		c.revoke(brief)
		listings := 0
		c.listing = func() {
			if listings++; listings == 2 { // after the revision was chosen
				c.revoke(lease[4])
			}
		}
		last := c.backUp(t, false)
		alive := map[int64]int64{lease[4]: grantedTTL, lease[5]: grantedTTL, lease[6]: grantedTTL, lease[7]: grantedTTL}
		earlier := maps.Clone(alive) // between two backups, the leases of both count
		maps.Copy(earlier, map[int64]int64{brief: orphanTTL, lease[2]: grantedTTL, lease[3]: grantedTTL, lease[4]: grantedTTL})
		for _, r := range []ring{{nodes: 1, replicas: 1}, {nodes: 5, replicas: 1, rangeBytes: 4 << 10}} {
			for _, point := range []struct {
				at, bump ids.Revision
				want     map[int64]int64
			}{{last.Revision, BumpDefault, alive}, {last.Revision, 0, alive}, {during, BumpDefault, earlier}} {
				got := map[int64]int64{}
				for id, record := range r.restore(t, prepare(t, c.a, point.at, point.bump), 0).records {
					got[id] = record.Ttl
				}
				if !maps.Equal(got, point.want) {
					t.Errorf("old writers %v, %d nodes, revision %d+%d: leases and TTLs are %v, want %v; granted were %v",
						oldWriters, r.nodes, point.at, point.bump, got, point.want, lease)
				}
			}
		}
	}
}

// TestUnlistedLeaseKeepsItsKey restores a revision at which a lease was alive that no backup lists, because it ended
// while the backup with its key ran. That the next backup lacks it proves nothing for earlier revisions.
func TestUnlistedLeaseKeepsItsKey(t *testing.T) {
	c := newLeasing(1)
	id := c.grant()
	c.put(0, 10, id)
	at := c.at + 1
	c.listing = func() {
		c.put(1, 10, 0)
		c.revoke(id)
		c.listing = nil
	}
	c.backUp(t, false)
	c.backUp(t, false)
	h := prepare(t, c.a, at, BumpDefault)
	ring{nodes: 3, replicas: 1}.addsUp(t, h, history(c.all, ids.UserSpace, h.header.Floor, at, true))
}

// metered counts the bytes that are read from pieces.
type metered struct {
	store.Store
	read int64
}

func (m *metered) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	r, err := m.Store.Get(ctx, name, offset)
	if err != nil || !strings.HasPrefix(name, dataDir) {
		return r, err
	}
	data, err := io.ReadAll(r)
	m.read += int64(len(data))
	return io.NopCloser(bytes.NewReader(data)), errors.Join(err, r.Close())
}

// TestHundredNodesReadTheirShares counts what each of 100 nodes reads and writes. The chain has leases all over
// the keys, some of which have ended, and its ranges have split and merged between the backups.
func TestHundredNodesReadTheirShares(t *testing.T) {
	longtest.Skip(t)
	const pieces, keys = 800, 800 * 6
	c := newLeasing(1)
	for i := range keys {
		if i%(keys/pieces) == 0 {
			c.splitLocked(numbered(i))
		}
		c.put(i, 400, 0)
	}
	for range 3 {
		c.churn(600, keys)
		c.backUp(t, false)
	}
	m := &metered{Store: c.a.store}
	r := ring{nodes: 100, replicas: 3, rangeBytes: 64 << 10}
	var all int64
	var reads, written []int64
	for node := range r.nodes {
		m.read = 0
		h := prepare(t, New(m), 0, BumpDefault)
		result, err := restore.Run(t.Context(), r.options(h, node))
		if err != nil {
			t.Fatal(err)
		}
		all, reads, written = h.point.Bytes, append(reads, m.read), append(written, result.Keys)
	}
	share := func(n, all int64) float64 { return float64(n) * float64(r.nodes) / float64(all*int64(r.replicas)) }
	read, most := share(slices.Max(reads), all), share(slices.Max(written), int64(len(c.live)))
	t.Logf("of %d bytes, a node reads at most %.2f times its share, and writes %.2f times its share of keys", all, read, most)
	if read > 1.3 || most > 1.3 {
		t.Error("want at most 1.3 times")
	}
	sum := int64(0)
	for _, n := range written {
		sum += n
	}
	if want := int64(r.replicas * len(c.live)); sum != want {
		t.Errorf("the nodes have %d keys, want %d", sum, want)
	}
}

// TestSharesIgnoreDroppedHistory: overwritten and deleted versions can be most of a chain. They are not restored,
// so they must neither take up shares nor count in the check for free space.
func TestSharesIgnoreDroppedHistory(t *testing.T) {
	longtest.Skip(t)
	const keys, size = 400, 500
	c := newLeasing(1)
	for i := range keys {
		c.put(i, size, 0)
	}
	for i := 0; i < 2*keys; i += 10 {
		c.splitLocked(numbered(i))
	}
	for range 4 {
		c.backUp(t, false)
		id := c.grant()
		for i := range keys {
			c.put(keys+i, size, id)
			c.put(i%40, size, 0)
		}
		c.backUp(t, false)
		c.revoke(id)
	}
	c.backUp(t, false)
	h, r := prepare(t, c.a, 0, BumpDefault), ring{nodes: 8, replicas: 2, rangeBytes: 8 << 10}
	share := int64(keys * r.replicas / r.nodes)
	for node := range r.nodes {
		opt, free := r.options(h, node), 2*share*size
		opt.Engine.DiskFree = func() (uint64, uint64, error) { return uint64(free), 1 << 40, nil }
		if result, err := restore.Run(t.Context(), opt); err != nil || result.Keys > share*13/10 {
			t.Errorf("node %d, with a share of %d keys: %+v, %v", node, share, result, err)
		}
		free, opt.Engine.FS = share*size/2, vfs.NewMem()
		if _, err := restore.Run(t.Context(), opt); !errors.As(err, new(*restore.SpaceError)) {
			t.Errorf("node %d with space for half of its share: %v", node, err)
		}
	}
}

// TestBadPieceFailsRestore: a missing piece fails all nodes, and a corrupt one those that need it.
func TestBadPieceFailsRestore(t *testing.T) {
	seed := firstSeed(t)
	c := newLeasing(seed)
	for i := range 200 {
		c.put(i, 100, 0)
		c.splitLocked(numbered(i / 10 * 10))
	}
	m := c.backUp(t, false)
	piece := m.Pieces[1+c.rng.IntN(len(m.Pieces)-1)]
	r := ring{nodes: 5, replicas: 2, rangeBytes: 2 << 10}
	layout := r.restore(t, prepare(t, c.a, 0, BumpDefault), 0)
	for range 20 {
		f := filesOf(t, c.a)
		f[piece.Name][c.rng.IntN(int(piece.Size))] ^= 1 << c.rng.IntN(8)
		h := prepare(t, f.open(), 0, BumpDefault)
		for node := range r.nodes {
			opt := r.options(h, node)
			_, err := restore.Run(t.Context(), opt)
			_, gone := opt.Engine.FS.Stat(opt.Engine.Dir)
			if r.has(node, layout.share(piece.Start)) != (err != nil) ||
				err != nil && (!isDamaged(err) || !strings.Contains(err.Error(), piece.Name) || gone == nil) {
				t.Fatalf("seed %d, node %d: %v; the directory: %v", seed, node, err, gone)
			}
		}
	}
	p := prepare(t, c.a, 0, BumpDefault).point
	remove(t, c.a, piece.Name)
	if _, err := c.a.Restore(t.Context(), p, BumpDefault, etcdfile.Auth{}); !isDamaged(err) {
		t.Errorf("without a piece: %v", err)
	}
}

// TestOtherDataOtherID: no node sees all keys, so the ID alone keeps nodes with different backups apart. These two
// clusters ran from copies of one disk.
func TestOtherDataOtherID(t *testing.T) {
	c := newLeasing(1)
	c.put(1, 10, 0)
	c.backUp(t, false)
	d := &leasing{cluster: c.copy(2), live: maps.Clone(c.live)}
	d.a = filesOf(t, c.a).open()
	var id [2][32]byte
	for i, c := range []*leasing{c, d} {
		c.put(2, 10, 0)
		c.backUp(t, false)
		id[i] = prepare(t, c.a, 0, BumpDefault).Header().ID
	}
	if id[0] == id[1] {
		t.Error("different data have the same ID")
	}
}

// TestReleasedChainRestoresInShares restores backups without summaries.
func TestReleasedChainRestoresInShares(t *testing.T) {
	f, keys := released(t)
	h := prepare(t, f.open(), 0, BumpDefault)
	whole := ring{nodes: 1, replicas: 1}.restore(t, h, 0)
	if int(whole.Keys) != strings.Count(keys, "\n") || len(whole.index) == 0 {
		t.Errorf("%d keys, %d of them with a lease; want\n%s", whole.Keys, len(whole.index), keys)
	}
	if n := (ring{nodes: 4, replicas: 1, rangeBytes: 100}).addsUp(t, h, whole.versions); len(n.Cuts) < 2 {
		t.Errorf("the keys are cut only at %q", n.Cuts)
	}
}
