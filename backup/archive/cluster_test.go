package archive

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
)

// cluster is a world with a catalog. All clusters have the same cluster ID, as if built with the same flags.
type cluster struct {
	*world
	disk     uint64
	settings map[string][]byte // guarded by mu
	quota    int               // guarded by mu: the one setting that is saved; 0: none
	moments  []Moment          // guarded by mu
}

func newCluster(seed uint64, a *Archive) *cluster {
	c := &cluster{world: newWorld(seed), disk: rand.Uint64() | 1, settings: map[string][]byte{}}
	c.a, c.calm = a, true
	return c
}

// copy returns the cluster that starts from a copy of the data directories.
func (c *cluster) copy(seed uint64) *cluster {
	d := newCluster(seed, c.a)
	d.disk, d.settings, d.quota = c.disk, maps.Clone(c.settings), c.quota
	d.calm, d.at, d.floor, d.last, d.auth, d.holds = c.calm, c.at, c.floor, c.last, c.auth, maps.Clone(c.holds)
	d.parts = nil
	for _, r := range c.parts {
		d.parts = append(d.parts, &rangePart{desc: r.desc, removed: r.removed})
	}
	for _, v := range c.all {
		d.all = append(d.all, &version{Event: v.Event, gone: v.gone})
	}
	return d
}

func (c *cluster) Disks(context.Context) ([]uint64, error) { return []uint64{0, c.disk}, nil }

func (c *cluster) Settings(context.Context) (map[string][]byte, error) {
	c.enter()
	defer c.mu.Unlock()
	return maps.Clone(c.settings), nil
}

func (c *cluster) PutSetting(_ context.Context, name string, value []byte) error {
	c.enter()
	defer c.mu.Unlock()
	c.settings[name] = value
	return nil
}

func quotaAt(n int) map[string][]byte {
	if n == 0 {
		return nil
	}
	return map[string][]byte{"quota/prefix/secret-tenant": fmt.Append(nil, n)}
}

func (c *cluster) options(keys ...*age.HybridIdentity) Options {
	o := withDefaults(Options{
		Cluster: c, Nodes: c, ClusterID: 1, Witness: c, Auth: c.users, Logger: zap.NewNop(),
		Leases:   func(context.Context) ([]Lease, error) { return nil, nil },
		Settings: func(context.Context) (map[string][]byte, error) { return quotaAt(c.quota), nil },
		Moments:  c.momentsAfter,
	})
	for _, id := range keys {
		o.Recipients = append(o.Recipients, id.Recipient().String())
	}
	return o
}

func (c *cluster) momentsAfter(r ids.Revision) []Moment {
	return slices.DeleteFunc(slices.Clone(c.moments), func(m Moment) bool { return m.Revision <= r })
}

func (c *cluster) write(n int) {
	for range n {
		c.writeLocked()
	}
}

// inMemory returns a calm cluster that backs up to a store without faults.
func inMemory() (*cluster, *Archive) {
	a := New(&storetest.Memory{})
	return newCluster(1, a), a
}

// wrongData is the one result that a restore must never have.
type wrongData struct{ error }

// restores reads a span at a point, and returns wrongData if it differs from the cluster's history.
func (c *cluster) restores(ctx context.Context, a *Archive, p *Point, span ids.Span) error {
	var got []*kvevent.Event
	err := a.History(ctx, p, span, p.Floor, func(ev *kvevent.Event) bool {
		got = append(got, ev)
		return true
	})
	if want := history(c.all, span, p.Floor, p.Revision, true); err == nil && text(got) != text(want) {
		return wrongData{fmt.Errorf("revision %d restores as\n%s\nand was\n%s", p.Revision, text(got), text(want))}
	}
	return err
}

// wantRestores checks that the last backup has the cluster's current state.
func (c *cluster) wantRestores(t *testing.T, a *Archive) {
	t.Helper()
	p, err := a.Point(t.Context(), ids.UserSpace, 0)
	if err == nil {
		err = c.restores(t.Context(), a, p, ids.UserSpace)
	}
	if err != nil {
		t.Fatal(err)
	}
	if p.Revision != c.at {
		t.Fatalf("the last backup is of revision %d, want %d", p.Revision, c.at)
	}
}

// files is the content of a store.
type files map[string][]byte

func filesOf(t testing.TB, a *Archive) files {
	t.Helper()
	out := files{}
	err := a.store.List(t.Context(), "", func(o store.Object) (err error) {
		out[o.Name], err = io.ReadAll(a.open(t.Context(), o.Name))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func (f files) open(identities ...age.Identity) *Archive {
	s := &storetest.Memory{}
	for name, data := range f {
		_ = s.Put(context.Background(), name, bytes.NewReader(data)) // never fails
	}
	return New(s, identities...)
}

func overwrite(t *testing.T, a *Archive, name string, change func([]byte) []byte) {
	t.Helper()
	if err := a.store.Put(t.Context(), name, bytes.NewReader(change(filesOf(t, a)[name]))); err != nil {
		t.Fatal(err)
	}
}

func remove(t *testing.T, a *Archive, name string) {
	t.Helper()
	if err := a.store.Delete(t.Context(), name); err != nil {
		t.Fatal(err)
	}
}

func flipLast(data []byte) []byte {
	data[len(data)-1] ^= 1
	return data
}

// firstSeed returns the seed of -archive.seed, or a random one.
func firstSeed(t *testing.T) uint64 {
	if *seedFlag != 0 {
		return *seedFlag
	}
	return longtest.NextSeed(t)
}
