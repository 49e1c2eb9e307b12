package archive

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"reflect"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func wantUsers(t *testing.T, a *Archive, at ids.Revision, revision uint64) {
	t.Helper()
	got, err := a.Auth(t.Context(), at)
	if err != nil || !reflect.DeepEqual(got, usersAt(revision)) {
		t.Errorf("at revision %d users %+v, not of auth revision %d: %v", at, got, revision, err)
	}
}

// TestUsers backs up users that change while no key does.
func TestUsers(t *testing.T) {
	w, a, o := quiet(t)
	w.put("a", "1", 0)
	if m := save(t, a, o); m.Users != nil { // as an earlier release writes it
		t.Errorf("%+v", m.Users)
	}
	wantUsers(t, a, 0, 0)
	o.Auth = w.users
	w.put("a", "2", 0)
	w.auth = 2
	first := save(t, a, o)
	w.put("a", "3", 0)
	second := save(t, a, o)
	if first.Users.Name != second.Users.Name {
		t.Error("users were written again although they have not changed")
	}
	w.auth = 3
	if m := save(t, a, o); m.Revision != second.Revision || m.Users.Revision != 3 {
		t.Errorf("only users have changed, and the backup is %+v", m)
	}
	o.Full = true
	full := save(t, a, o)
	if full.Base != 0 || full.Revision != second.Revision || full.Users.Name == first.Users.Name {
		t.Errorf("a full backup is to stand alone: %+v", full)
	}
	w.auth = 4 // turns auth on or off
	save(t, a, o)
	for at, revision := range map[ids.Revision]uint64{1: 0, 2: 0, 3: 2, 4: 4, 9: 4} {
		wantUsers(t, a, at, revision)
	}
	if v, err := a.Verify(t.Context(), nil); err != nil || len(v.Problems) > 0 {
		t.Errorf("%+v, %v", v, err)
	}
	damage := []byte("{}")
	if err := a.store.Put(t.Context(), first.Users.Name, bytes.NewReader(damage)); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Auth(t.Context(), 3); !errors.As(err, new(*DamagedError)) {
		t.Errorf("damaged users: %v", err)
	}
	if v, err := a.Verify(t.Context(), nil); err != nil || len(v.Problems) != 1 {
		t.Errorf("%+v, %v", v, err)
	}
}

// TestEncryptedUsers looks for the hash of a password in all files.
func TestEncryptedUsers(t *testing.T) {
	w, a, o := quiet(t)
	id := newIdentity(t)
	w.put("a", "1", 0)
	w.auth = 5
	o.Auth = w.users
	readable := func() (n int) {
		t.Helper()
		err := a.store.List(t.Context(), "", func(f store.Object) error {
			data, err := io.ReadAll(a.open(context.Background(), f.Name))
			hash := usersAt(5).Users[0].Value
			encoded := []byte(base64.StdEncoding.EncodeToString(hash))
			if bytes.Contains(data, hash) || bytes.Contains(data, encoded) {
				n++
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	o.Recipients = []string{id.Recipient().String()}
	save(t, a, o)
	if n := readable(); n > 0 {
		t.Errorf("%d encrypted files show a hash", n)
	}
	if _, err := a.Auth(t.Context(), 2); !errors.Is(err, ErrEncrypted) {
		t.Errorf("without an identity: %v", err)
	}
	wantUsers(t, New(a.store, id), 2, 5)
	p, err := New(a.store, id).Point(t.Context(), ids.UserSpace, 2)
	if err != nil {
		t.Fatal(err)
	}
	seen := map[[32]byte]bool{}
	for _, auth := range []etcdfile.Auth{{}, usersAt(5), usersAt(6)} {
		h, err := New(a.store, id).Restore(t.Context(), p, 0, auth)
		if err != nil {
			t.Fatal(err)
		}
		if seen[h.Header().ID] || !reflect.DeepEqual(h.Header().Auth, auth) {
			t.Errorf("the same history with users %+v", h.Header().Auth)
		}
		seen[h.Header().ID] = true
	}
	o.Recipients, o.AllowPlaintext = nil, true
	w.put("a", "2", 0)
	save(t, a, o)
	if n := readable(); n != 1 { // the search finds what it looks for
		t.Errorf("%d files without encryption show a hash", n)
	}
}

// TestOrphansGetNamespaces restores a revision between two backups, with leases that neither of them lists.
func TestOrphansGetNamespaces(t *testing.T) {
	c := newLeasing(1)
	c.put(0, 10, 0)
	c.backUp(t, false)
	inside, outside, both := c.grant(), c.grant(), c.grant()
	for key, id := range map[int]int64{10: inside, 20: outside, 1: both, 11: both} {
		c.put(key, 10, id)
	}
	at := c.at
	for _, id := range slices.Clone(c.leases) {
		c.revoke(id)
	}
	c.backUp(t, false)
	auth := etcdfile.Auth{Enabled: true, Namespaced: []etcdfile.NamespacedUser{{Namespace: []byte("k00001")}}}
	h, err := c.a.Restore(t.Context(), prepare(t, c.a, at, BumpDefault).point, BumpDefault, auth)
	if err != nil {
		t.Fatal(err)
	}
	records := ring{nodes: 3, replicas: 1}.restore(t, h, 0).records
	for id, want := range map[int64]string{inside: "k00001", outside: "", both: ""} {
		if r := records[id]; r == nil || string(r.GetOwner().GetNamespace()) != want {
			t.Errorf("lease %x is %v, want namespace %q", id, r, want)
		}
	}
}

// TestNamespacesMarker checks that only a reader without namespaces, like 0.4.0, finds an invalid user.
func TestNamespacesMarker(t *testing.T) {
	w, a, o := quiet(t)
	w.put("a", "1", 0)
	want := usersAt(2)
	want.Namespaced = []etcdfile.NamespacedUser{{User: want.Users[0], Namespace: []byte{0xff}}}
	o.Auth = func(context.Context) (etcdfile.Auth, error) { return want, nil }
	m := save(t, a, o)
	var old struct{ Users []etcdfile.Record }
	if err := a.readFile(t.Context(), m.Users.file(), &old); err != nil || !slices.ContainsFunc(old.Users, isMarker) {
		t.Errorf("0.4.0 reads %q: %v", old.Users, err)
	}
	if got, err := a.authOf(t.Context(), m); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v: %v", got, want, err)
	}
}

// TestReusedLeaseID restores revisions before and after a lease ID has passed from one tenant to another.
func TestReusedLeaseID(t *testing.T) {
	for _, listed := range []bool{true, false} {
		blue, green := leaseowner.Owner{Namespace: "k00001"}, leaseowner.Owner{User: "green", Namespace: "k00002"}
		c := newLeasing(1)
		c.put(0, 10, 0)
		c.backUp(t, false)
		id := c.grant()
		c.put(10, 10, id)
		if listed {
			blue.User = "blue"
			c.owner = blue
			c.backUp(t, false)
		}
		c.put(0, 10, 0)
		before := c.at
		c.revoke(id)
		c.leases, c.owner = []int64{id}, green
		c.put(20, 10, id)
		after := c.at
		c.put(0, 10, 0)
		c.backUp(t, false)
		users := []etcdfile.NamespacedUser{{Namespace: []byte(blue.Namespace)}, {Namespace: []byte(green.Namespace)}}
		for at, want := range map[ids.Revision]leaseowner.Owner{before: blue, after: green} {
			h, err := c.a.Restore(t.Context(), prepare(t, c.a, at, BumpDefault).point, BumpDefault, etcdfile.Auth{Namespaced: users})
			if err != nil {
				t.Fatal(err)
			}
			if got := h.Header().Leases; len(got) != 1 || got[0].Owner != want {
				t.Errorf("listed %v, revision %d: got %v, want owner %v", listed, at, got, want)
			}
		}
	}
}

// TestTenantsAtPoints reads the tenants around a recreation, and checks that 0.5.0 rejects only the backup with a start.
func TestTenantsAtPoints(t *testing.T) {
	w, a, o := quiet(t)
	backUp := func(version uint64, start ids.Revision) ids.Revision {
		for range 4 {
			w.put("a", "1", 0)
		}
		auth := usersAt(version)
		auth.Tenants = []*pontoonpb.AuthTenant{{Prefix: []byte("a"), Created: int64(start), Start: int64(start)}}
		o.Auth = func(context.Context) (etcdfile.Auth, error) { return auth, nil }
		m := save(t, a, o)
		var old struct{ Users []etcdfile.Record }
		if err := a.readFile(t.Context(), m.Users.file(), &old); err != nil || slices.ContainsFunc(old.Users, isMarker) != (start > 0) {
			t.Errorf("with start %d, 0.5.0 reads %q: %v", start, old.Users, err)
		}
		return m.Revision
	}
	first := backUp(2, 0)
	start := first + 2
	last := backUp(4, start)
	for at, want := range map[ids.Revision]ids.Revision{first - 1: 0, first: 0, start - 1: start - 1, start + 1: start, last: start} {
		p, err := a.Point(t.Context(), ids.UserSpace, at)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := a.AuthAt(t.Context(), p); err != nil || len(got.Tenants) != 1 || got.Tenants[0].Start != int64(want) || len(got.Users) != 1 {
			t.Errorf("at %d: got %+v, want start %d: %v", at, got, want, err)
		}
	}
}

func TestLeasesOfPredecessor(t *testing.T) {
	p := &Point{top: &Manifest{Base: 10}, records: []Lease{{ID: 1, Owner: leaseowner.Owner{Namespace: "a"}}}}
	for tenant, want := range map[*pontoonpb.AuthTenant]int{
		{Created: 12, Start: 12, StartsEmpty: true}: 0,
		{Created: 12, Start: 15}:                    0,
		{Created: 12, Start: 12}:                    1,
		{Created: 5, Start: 15, StartsEmpty: true}:  1,
	} {
		tenant.Prefix = []byte("a")
		if got := p.leaseRecords(etcdfile.Auth{Tenants: []*pontoonpb.AuthTenant{tenant}}); len(got) != want {
			t.Errorf("%v has the leases %v", tenant, got)
		}
	}
}
