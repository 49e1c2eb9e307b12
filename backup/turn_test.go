package backup

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// outage makes one kind of call fail, or hang, for the keys from "b/\xff" on.
type outage struct {
	Cluster
	kind string
	over *atomic.Bool
}

var outageStart = ids.UserKey([]byte("b/\xff"))

func (o outage) hit(kind string, d *ids.Descriptor) bool {
	return o.kind == kind && !o.over.Load() && bytes.Equal(d.Span.Start, outageStart)
}

func (o outage) Resolved(ctx context.Context, d *ids.Descriptor, at ids.Revision) (uint64, error) {
	for o.hit("hanging", d) {
		time.Sleep(time.Second)
	}
	if o.hit("leaderless", d) {
		return 0, &ids.UnavailableError{Range: d.ID}
	}
	return o.Cluster.Resolved(ctx, d, at)
}

func (o outage) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64, fn func(*kvevent.Event) bool,
) error {
	if o.hit("unreadable", d) {
		return &ids.UnavailableError{Range: d.ID}
	}
	return o.Cluster.History(ctx, d, span, floor, to, index, fn)
}

// TestSnapshotPassesOutage: a snapshot that waits for its last range delays no other, and loses nothing of what it has read.
func TestSnapshotPassesOutage(t *testing.T) {
	down, healthy := &pontoonpb.AuthTenant{Prefix: []byte("b/")}, &pontoonpb.AuthTenant{Prefix: []byte("A")}
	for _, kind := range []string{"hanging", "leaderless", "unreadable"} {
		for _, c := range [][2]Options{
			{{Tenant: down}, {Tenant: healthy}},
			{{Scope: Scope{"b/", true}}, {Scope: Scope{"A", true}}},
			{{}, {Scope: Scope{"A", true}}},
		} {
			synctest.Test(t, func(t *testing.T) {
				s, over := tenants(t, "b/", ids.UserSpace), &atomic.Bool{}
				w := s.cfg.Cluster.(neighborsDown)
				w.split(outageStart)
				s.cfg.Cluster = outage{w, kind, over}
				s.cfg.Auth = func(context.Context) (etcdfile.Auth, error) {
					return etcdfile.Auth{Tenants: []*pontoonpb.AuthTenant{healthy, down}}, nil
				}
				save := func(o Options) (revisions []ids.Revision) {
					err := s.Snapshot(t.Context(), o, func(snap *Snapshot) error {
						return snap.sorted.lengths(func(r etcdfile.Revision, _ int) error { revisions = append(revisions, r.Main); return nil })
					})
					if err != nil {
						t.Errorf("%s, %+v: %v", kind, o, err)
					}
					return revisions
				}
				delayed := make(chan []ids.Revision)
				go func() { delayed <- save(c[0]) }()
				synctest.Wait()
				began := time.Now()
				timer := time.AfterFunc(10*time.Second, func() { over.Store(true) })
				defer timer.Stop()
				if save(c[1]); time.Since(began) > 3*turnPatience {
					t.Errorf("%s, %+v: the healthy tenant has waited for %v", kind, c, time.Since(began))
				}
				if got, want := <-delayed, save(c[0]); !slices.Equal(got, want) {
					t.Errorf("%s, %+v: after the outage, the snapshot has the revisions %v, want %v", kind, c, got, want)
				}
			})
		}
	}
}
