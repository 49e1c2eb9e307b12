package archive

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func pointAt(t *testing.T, a *Archive, at ids.Revision) *Point {
	t.Helper()
	p, err := a.Point(t.Context(), ids.UserSpace, at)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// TestRestoreDoesNotGuessUsers has three backups. The users change between the first two.
func TestRestoreDoesNotGuessUsers(t *testing.T) {
	w, a, o := quiet(t)
	o.Auth = w.users
	var backups []*Manifest
	for _, version := range []uint64{2, 3, 3} {
		w.put("a", "1", 0)
		w.put("a", "2", 0)
		w.auth = version
		backups = append(backups, save(t, a, o))
	}
	check := func(at ids.Revision, from UsersFrom, want uint64) {
		t.Helper()
		got, err := a.UsersAt(t.Context(), pointAt(t, a, at), from)
		_, refused := errors.AsType[*UsersDifferError](err)
		if refused != (want == 0) || !refused && (err != nil || !reflect.DeepEqual(got.Users, usersAt(want).Users)) {
			t.Errorf("revision %d, from %q: got %+v, want the users of %d: %v", at, from, got, want, err)
		}
	}
	const refusal = 0
	changed := backups[1].Revision - 1
	check(changed, "", refusal)
	check(changed, UsersFromEarlier, 2)
	check(changed, UsersFromLater, 3)
	check(backups[0].Revision, "", 2)
	check(backups[0].Revision, UsersFromLater, 2)
	check(backups[1].Revision, "", 3)
	check(backups[2].Revision-1, "", 3)

	overwrite(t, a, backups[1].Users.Name, flipLast)
	check(changed, "", refusal)
	check(changed, UsersFromEarlier, 2)
}

// TestRestoreOfTimeDoesNotGuessUsers restores times after a backup at which its revision was still current.
func TestRestoreOfTimeDoesNotGuessUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := inMemory()
		var backups []*Manifest
		for _, step := range []struct {
			writes int
			users  uint64
		}{{3, 2}, {1, 3}, {0, 4}, {1, 4}} {
			c.write(step.writes)
			c.auth = step.users
			backups = append(backups, save(t, a, c.options()))
			time.Sleep(time.Hour)
		}
		const refusal = 0
		check := func(backup int, after time.Duration, from UsersFrom, want uint64) {
			t.Helper()
			at := backups[backup].Time.Add(after)
			for range 2 { // the second time, as another node repeats it
				p, err := a.PointAt(t.Context(), ids.UserSpace, at)
				if err != nil {
					t.Fatal(err)
				}
				got, err := a.UsersAt(t.Context(), p, from)
				_, refused := errors.AsType[*UsersDifferError](err)
				if refused != (want == refusal) || got.Revision != want {
					t.Errorf("%v after backup %d, from %q: got the users of %d, want %d: %v", after, backup, from, got.Revision, want, err)
				}
				at = p.RepeatTime()
			}
		}
		check(0, 0, "", 2)
		check(0, time.Minute, "", refusal)
		check(0, time.Minute, UsersFromEarlier, 2)
		check(0, time.Minute, UsersFromLater, 3)
		check(1, time.Minute, "", refusal)
		check(1, time.Minute, UsersFromLater, 4)
		check(2, time.Minute, "", 4)
		check(3, time.Minute, "", 4)
	})
}

func TestFloorsInBackups(t *testing.T) {
	w, a, o := quiet(t)
	auth := usersAt(2)
	auth.Tenants = []*pontoonpb.AuthTenant{{Prefix: []byte("a")}}
	o.Auth = func(context.Context) (etcdfile.Auth, error) { return auth, nil }
	check := func(at ids.Revision, export bool, want ids.Revision) {
		t.Helper()
		got, err := Past{Archive: a, Point: pointAt(t, a, at), Export: export}.Auth(t.Context())
		var floor ids.Revision
		if len(got.Floors) > 0 {
			floor = got.Floors[0].Revision
		}
		if err != nil || floor != want {
			t.Errorf("revision %d, export %v: the floor is %d, want %d: %v", at, export, floor, want, err)
		}
	}
	for range 4 {
		w.put("a", "1", 0)
	}
	last := save(t, a, o).Revision
	check(last, true, 0)

	auth.Floors = []etcdfile.Floor{{Prefix: []byte("a"), Revision: last - 1}} // no key or user changes
	m := save(t, a, o)
	check(0, false, last-1)
	check(last, true, last-1)
	check(last-2, true, last-2)

	m.Users.Floors = "" // as 0.8.0 writes it
	if err := a.putJSON(t.Context(), m.ref().name(manifestsDir), m); err != nil {
		t.Fatal(err)
	}
	check(last, true, last)
	check(0, false, last)
}
