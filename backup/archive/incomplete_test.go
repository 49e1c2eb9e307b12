package archive

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// outage is a cluster of four ranges, some of which are unavailable.
type outage struct {
	*cluster
	lost      []int     // keys whose ranges do not respond
	until     time.Time // they respond from then on
	hasQuorum bool      // their replicas are reachable all the same
}

func newOutage() (*outage, *Archive) {
	c, a := inMemory()
	for _, k := range []int{2, 4, 6} {
		c.splitLocked(worldKey(k))
	}
	for _, r := range c.parts {
		r.desc.Replicas = []ids.ReplicaDesc{{Node: 1}, {Node: 2}, {Node: 3}}
	}
	c.write(40)
	return &outage{cluster: c, lost: []int{2}, until: time.Now().Add(time.Hour)}, a
}

func (c *outage) down(d *ids.Descriptor) bool {
	return time.Now().Before(c.until) &&
		slices.ContainsFunc(c.lost, func(k int) bool { return d.Span.Contains(worldKey(k)) })
}

func (c *outage) Writers(d *ids.Descriptor) []ids.NodeID {
	if c.down(d) && !c.hasQuorum {
		return []ids.NodeID{1}
	}
	return c.cluster.Writers(d)
}

func (c *outage) Resolved(ctx context.Context, d *ids.Descriptor, _ ids.Revision) (uint64, error) {
	if c.down(d) {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return 1, nil
}

func (c *outage) options(keys ...*age.HybridIdentity) Options {
	o := c.cluster.options(keys...)
	o.Cluster, o.Nodes = c, c
	return o
}

func (c *outage) saveRest(t *testing.T, keys ...*age.HybridIdentity) *Manifest {
	t.Helper()
	m, err := c.a.RunIncomplete(t.Context(), c.options(keys...))
	if m == nil {
		t.Fatalf("no incomplete backup: %v", err)
	}
	return m
}

func TestIncompleteBackupStaysOutOfTheChain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := newOutage()
		id := newIdentity(t)
		full := save(t, a, c.cluster.options(id))
		before := filesOf(t, a)
		c.write(20)
		if _, err := a.RunIncomplete(t.Context(), c.options()); !errors.Is(err, ErrPlaintext) {
			t.Errorf("without a recipient: %v", err)
		}
		stranger := c.options(id)
		stranger.ClusterID++
		if _, err := a.RunIncomplete(t.Context(), stranger); !isNotOurs(err) {
			t.Errorf("of another cluster: %v", err)
		}
		m := c.saveRest(t, id)
		if got := m.Gaps.String(); got != `keys from "c" to before "e"` || m.Format <= format || len(c.holds) > 0 {
			t.Errorf("gaps %s, format %d, holds %v", got, m.Format, c.holds)
		}
		after := filesOf(t, a)
		rest := after.open(id).Incomplete()
		maps.DeleteFunc(after, func(name string, _ []byte) bool {
			if strings.HasPrefix(name, incompleteDir+dataDir) && !encrypted(name) {
				t.Errorf("%s is not encrypted", name)
			}
			return strings.HasPrefix(name, incompleteDir)
		})
		if !maps.EqualFunc(before, after, slices.Equal) {
			t.Error("files outside of the subdirectory have changed")
		}
		for _, span := range []ids.Span{
			{Start: ids.UserSpace.Start, End: worldKey(2)}, {Start: worldKey(4), End: ids.UserSpace.End},
		} {
			p, err := rest.Point(t.Context(), span, 0)
			if err == nil {
				err = c.restores(t.Context(), rest, p, span)
			}
			if err != nil || p.Revision != c.at || p.Gaps == nil || p.Gaps.Overlaps(span) {
				t.Errorf("%+v: %v", p, err)
			}
		}
		if v, err := rest.Verify(t.Context(), nil); err != nil || v.Incomplete != 1 || len(v.Problems) > 0 {
			t.Errorf("%+v: %v", v, err)
		}
		if _, err := New(rest.store).Run(t.Context(), c.cluster.options(id)); !errors.Is(err, errIncompleteLocation) {
			t.Errorf("a backup on top of an incomplete one: %v", err)
		}
		if next := save(t, a, c.cluster.options(id)); next.Base != full.Revision {
			t.Errorf("the next backup builds on revision %d, want %d", next.Base, full.Revision)
		}
	})
}

// leaseOutage adds three lease ranges, which are split at the IDs 0x10 and 0x20.
type leaseOutage struct {
	*outage
	leases     []Lease
	lostLeases []int64 // IDs whose ranges do not respond
}

func (c *leaseOutage) Locate(ctx context.Context, span ids.Span) (ds []*ids.Descriptor, err error) {
	cuts := [][]byte{ids.SystemSpan.Start, ids.LeaseKey(0x10), ids.LeaseKey(0x20), ids.SystemSpan.End}
	for i := range len(cuts) - 1 {
		if s := (ids.Span{Start: cuts[i], End: cuts[i+1]}); s.Overlaps(span) {
			ds = append(ds, &ids.Descriptor{Span: s, Replicas: c.parts[0].desc.Replicas})
		}
	}
	if len(ds) > 0 {
		return ds, nil
	}
	return c.outage.Locate(ctx, span)
}

func (c *leaseOutage) lacks(span ids.Span) bool {
	return slices.ContainsFunc(c.lostLeases, func(id int64) bool { return span.Contains(ids.LeaseKey(id)) })
}

func (c *leaseOutage) Writers(d *ids.Descriptor) []ids.NodeID {
	if c.lacks(d.Span) {
		return []ids.NodeID{1}
	}
	return c.outage.Writers(d)
}

func (c *leaseOutage) options(keys ...*age.HybridIdentity) Options {
	o := c.outage.options(keys...)
	o.Cluster, o.Nodes = c, c
	o.LeasesIn = func(ctx context.Context, span ids.Span) ([]Lease, error) {
		some := slices.DeleteFunc(slices.Clone(c.leases), func(l Lease) bool { return !span.Contains(ids.LeaseKey(l.ID)) })
		if c.lacks(span) {
			<-ctx.Done()
		}
		return some, ctx.Err()
	}
	o.Leases = func(ctx context.Context) ([]Lease, error) { return o.LeasesIn(ctx, ids.LeaseSpan) }
	return o
}

// TestIncompleteBackupKeepsLeases checks that only leases that an unavailable range has granted since it was last
// listed are missing.
func TestIncompleteBackupKeepsLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys, a := newOutage()
		keys.lost = nil
		id := newIdentity(t) // the cluster has to unseal the earlier manifests
		lease := func(id, ttl int64) Lease { return Lease{ID: id, TTL: ttl} }
		c := &leaseOutage{outage: keys, leases: []Lease{lease(0x01, 100), lease(0x02, 100), lease(0x11, 200), lease(0x21, 300)}}
		save(t, a, c.options(id))
		c.leases = []Lease{lease(0x01, 100), lease(0x03, 400), lease(0x11, 200), lease(0x12, 500), lease(0x21, 300), lease(0x22, 600)}
		want := []Lease{lease(0x01, 100), lease(0x03, 400), lease(0x11, 200), lease(0x21, 300), lease(0x22, 600)}
		for _, step := range []struct {
			lost []int64
			gaps string
		}{
			{[]int64{0x11}, "leases from 0000000000000010 below 0000000000000020 (except 1 taken from earlier backups)"},
			{[]int64{0x11, 0x21}, "leases from 0000000000000010 (except 3 taken from earlier backups)"},
		} {
			c.write(1)
			c.lostLeases = step.lost
			if m, err := a.RunIncomplete(t.Context(), c.options(id)); m == nil {
				t.Fatalf("no incomplete backup: %v", err)
			}
			p, err := New(a.store, id).Incomplete().Point(t.Context(), ids.UserSpace, 0)
			if err != nil || !slices.Equal(p.Leases, want) || !p.Gaps.Leases || p.Gaps.String() != step.gaps {
				t.Fatalf("without %x: %+v, %v", step.lost, p, err)
			}
		}
	})
}

func TestLeaseGapsOfEarlierRelease(t *testing.T) {
	all := &Gaps{Leases: true}
	some := &Gaps{Leases: true, LeaseGaps: []LeaseGap{{Records: KeySpan{Start: ids.LeaseKey(1), End: ids.LeaseKey(2)}}}}
	if all.String() != "leases" || !all.covers(some) || some.covers(all) {
		t.Errorf("%v covers %v: %v, and the reverse: %v", all, some, all.covers(some), some.covers(all))
	}
}

func TestNoIncompleteBackupWithoutOutage(t *testing.T) {
	for name, change := range map[string]func(*outage){
		"healthy":    func(c *outage) { c.lost = nil },
		"restart":    func(c *outage) { c.until = time.Now().Add(20 * time.Second) },
		"slow range": func(c *outage) { c.hasQuorum = true },
	} {
		synctest.Test(t, func(t *testing.T) {
			c, a := newOutage()
			change(c)
			m, err := a.RunIncomplete(t.Context(), c.options())
			if n := len(filesOf(t, a)); m != nil || err != nil || n > 0 || len(c.holds) > 0 {
				t.Errorf("%s: %+v, %v, %d files, holds %v", name, m, err, n, c.holds)
			}
		})
	}
}

func TestIncompleteBackupsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := newOutage()
		id := newIdentity(t) // the cluster has to unseal the gaps
		var best *Manifest
		for i := range 10 {
			c.write(i % 2) // some share a revision
			if m := c.saveRest(t, id); i == 3 {
				best, c.lost = m, []int{2, 6}
			}
		}
		refs, err := a.Incomplete().Backups(t.Context())
		if err != nil || len(refs) != incompleteMax+1 || compareRefs(refs[0], best.ref()) != 0 {
			t.Fatalf("kept %v, want the newest and %v: %v", refs, best.ref(), err)
		}
		v, err := a.Incomplete().Verify(t.Context(), nil)
		const rootFiles = 2
		if n := len(filesOf(t, a.Incomplete())); err != nil || len(v.Problems) > 0 || n != v.Pieces+v.Backups+rootFiles {
			t.Errorf("%d files, %+v: %v", n, v, err)
		}
		c.lost = []int{0, 2, 4, 6}
		if m, err := a.RunIncomplete(t.Context(), c.options(id)); err == nil {
			t.Errorf("a backup of nothing: %+v", m)
		}
	})
}

func TestIncompleteBackupSparesNestedLocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := newOutage()
		c.a = New(a.Incomplete().store)
		save(t, c.a, c.cluster.options())
		nested := c.a
		c.a = a
		if _, err := a.RunIncomplete(t.Context(), c.options()); !errors.Is(err, errCompleteInside) {
			t.Errorf("got %v", err)
		}
		c.wantRestores(t, nested)
	})
}

func TestIncompleteLocation(t *testing.T) {
	for location, want := range map[string]string{
		"/mnt/b?/":               "/mnt/b?/incomplete",
		"s3://b/prod/?region=eu": "s3://b/prod/incomplete?region=eu",
	} {
		if got := IncompleteLocation(location); got != want {
			t.Errorf("%s: got %s, want %s", location, got, want)
		}
	}
}
