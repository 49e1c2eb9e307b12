package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// neighborsDown fails reads of the ranges without keys of a span.
type neighborsDown struct {
	*world
	up ids.Span
}

func (c neighborsDown) Resolved(ctx context.Context, d *ids.Descriptor, at ids.Revision) (uint64, error) {
	if !d.Span.Overlaps(c.up) {
		return 0, &ids.UnavailableError{Range: d.ID, Reason: "no leader"}
	}
	return c.world.Resolved(ctx, d, at)
}

// PutHold leaves the world alone: a snapshot that waits for a range renews its hold from another goroutine.
func (neighborsDown) PutHold(context.Context, uint64, time.Duration, string) (ids.Revision, error) {
	return 1, nil
}

// tenants returns a service for a cluster with a namespace, and a neighbor "A". All that must stay out of the namespace's
// file contains "private". Lease 1 has a key, lease 2 has none, lease 3 has no record, and 4 and 5 belong to others.
func tenants(t *testing.T, namespace string, up ids.Span) *Service {
	w := newWorld(1)
	w.calm = true
	for _, put := range []struct {
		key   string
		lease int64
	}{{namespace + "\x00", 1}, {namespace, 0}, {namespace + "\xff\xff", 3}, {"A private", 4}, {"c\x00private", 0}} {
		w.current++
		ev := kvevent.Event{Key: ids.UserKey([]byte(put.key)), Rev: w.current, Create: w.current, Version: 1, Lease: put.lease}
		w.all = append(w.all, &version{Event: ev})
	}
	w.split(ids.UserKey([]byte("B")))
	private := []etcdfile.Record{{Key: []byte("private"), Value: []byte("private")}}
	s, err := New(Config{
		FS: vfs.NewMem(), Dir: "tmp", Cluster: neighborsDown{w, up},
		Members: func(context.Context) ([]etcdfile.Record, error) { return private, nil },
		Leases: func(context.Context) ([]etcdfile.Lease, error) {
			return []etcdfile.Lease{
				{ID: 1, TTL: 10}, {ID: 2, TTL: 20, Owner: leaseowner.Owner{User: "private", Namespace: namespace}},
				{ID: 4, TTL: 40, Owner: leaseowner.Owner{Namespace: "A"}}, {ID: 5, TTL: 50},
			}, nil
		},
		Auth: func(context.Context) (etcdfile.Auth, error) {
			users := []etcdfile.NamespacedUser{{User: private[0], Namespace: []byte(namespace)}}
			return etcdfile.Auth{Enabled: true, Revision: 5, Users: private, Roles: private, Namespaced: users}, nil
		},
		Settings: func(context.Context) (map[string][]byte, error) { return map[string][]byte{"private": {1}}, nil },
		Local:    func(context.Context, string, func(int64), func(*Snapshot) error) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func export(t *testing.T, s *Service, scope Scope) (file string, c *etcdfile.Content, keys []string) {
	var b bytes.Buffer
	err := s.Snapshot(t.Context(), Options{Scope: scope}, func(snap *Snapshot) error {
		_, err := snap.WriteTo(&b)
		return err
	})
	db, errOpen := etcdfile.Open(bytes.NewReader(b.Bytes()), int64(b.Len()))
	if err = errors.Join(err, errOpen); err != nil {
		t.Fatal(err)
	}
	c, err = db.Content()
	if err = errors.Join(err, db.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		keys = append(keys, fmt.Sprintf("%s@%d", kv.Key, r.Main))
		return nil
	})); err != nil {
		t.Fatal(err)
	}
	return b.String(), c, keys
}

func TestScopeHasOneTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, p := range []string{"b/", "b\xff", "\xff\xff"} {
			for scope, want := range map[Scope][]string{
				{Prefix: p}:                  {p + "\x00@2", p + "@3", p + "\xff\xff@4"},
				{Prefix: p, Namespace: true}: {"\x00@2", "\xff\xff@4"},
			} {
				file, c, keys := export(t, tenants(t, p, ids.UserSpan([]byte("B"), []byte{0})), scope)
				leases := []etcdfile.Lease{{ID: 1, TTL: 10}, {ID: 2, TTL: 20}, {ID: 3, TTL: orphanTTL}}
				if !slices.Equal(keys, want) || !slices.Equal(c.Leases, leases) || c.Last != 6 || !c.Auth.IsZero() {
					t.Errorf("%#v: keys %q, and %+v", scope, keys, c)
				}
				if strings.Contains(file, "private") {
					t.Errorf("%#v: the file has data of others", scope)
				}
			}
		}
	})
}

func TestOrphanGetsNamespace(t *testing.T) {
	if _, c, _ := export(t, tenants(t, "b/", ids.UserSpace), Scope{}); c.Leases[2].Owner.Namespace != "b/" {
		t.Errorf("the leases are %+v", c.Leases)
	}
}

func TestScopeIsNeverWidened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, id := tenants(t, "b/", ids.UserSpace), uint64(0)
		expect := func(want codes.Code, o Options) {
			t.Helper()
			err := s.Snapshot(t.Context(), o, func(snap *Snapshot) error {
				id = snap.ID
				return status.Error(codes.Canceled, "the download was interrupted")
			})
			if status.Code(err) != want {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		expect(codes.Canceled, Options{Keep: true})
		expect(codes.FailedPrecondition, Options{Resume: id, Scope: Scope{Prefix: "b/"}})
		for _, mistyped := range []string{"b", "b/x", "x"} {
			expect(codes.InvalidArgument, Options{Scope: Scope{Prefix: mistyped, Namespace: true}})
		}
		s = tenants(t, "b/", ids.LeaseSpan)
		expect(codes.Unavailable, Options{AllowStale: true, Scope: Scope{Prefix: "b/"}})
	})
}

func TestScopeSpansOneNamespace(t *testing.T) {
	for prefix, want := range map[string]codes.Code{"": codes.OK, "/blue/": codes.OK, "/blue": codes.InvalidArgument} {
		if _, err := (Scope{Prefix: prefix}).overlapping([]string{"/blue/", "/blue2/"}); status.Code(err) != want {
			t.Errorf("prefix %q: got %v, want %v", prefix, err, want)
		}
	}
}

func TestReusedLeaseIDInSnapshot(t *testing.T) {
	green := etcdfile.Lease{ID: 7, TTL: 5, Owner: leaseowner.Owner{User: "green", Namespace: "/green/"}}
	want := []etcdfile.Lease{{ID: 7, TTL: orphanTTL, Owner: leaseowner.Owner{Namespace: "/blue/"}}}
	if got := withOrphans([]etcdfile.Lease{green}, map[int64]string{7: "/blue/"}); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
