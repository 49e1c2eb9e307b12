package archive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func isNotOurs(err error) bool { return errors.As(err, new(*NotOursError)) }

func TestRebuiltClusterIsRejected(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	save(t, a, c.options())
	remove(t, a, ownerName) // the manifests are enough
	for _, writes := range []int{3, 6} {
		rebuilt := newCluster(2, a)
		rebuilt.write(writes)
		for _, full := range []bool{false, true} {
			o := rebuilt.options()
			o.Full = full
			if _, err := a.Run(t.Context(), o); !isNotOurs(err) {
				t.Errorf("after %d writes, full %v: %v", writes, full, err)
			}
		}
	}
	c.write(1)
	if m := save(t, a, c.options()); m.Base == 0 {
		t.Error("the original cluster did not continue its chain")
	}
}

func TestRolledBackClusterStartsNewChain(t *testing.T) {
	for _, writes := range []int{3, 6} { // up to the last backup, and past it
		c, a := inMemory()
		c.write(3)
		save(t, a, c.options())
		older := c.copy(2)
		c.write(3)
		save(t, a, c.options())
		if _, err := a.Run(t.Context(), older.options()); err == nil {
			t.Error("a backup of an older revision than the last one succeeded")
		}
		older.write(writes)
		if m := save(t, a, older.options()); m.Base != 0 {
			t.Errorf("an increment from %d on another history", m.Base)
		}
		older.wantRestores(t, a)
	}
}

// interrupt makes a backup that fails after it has written its pieces.
func interrupt(t *testing.T, a *Archive, o Options) {
	t.Helper()
	o.Leases = func(context.Context) ([]Lease, error) { return nil, errNode }
	if _, err := a.Run(t.Context(), o); !errors.Is(err, errNode) {
		t.Fatal(err)
	}
}

func TestInterruptedBackup(t *testing.T) {
	id := newIdentity(t)
	for name, tc := range map[string]struct {
		next    func(*cluster) Options
		resumed bool
	}{
		"scheduled": {func(c *cluster) Options { return c.options() }, true},
		"requested": {func(c *cluster) Options { return c.options() }, false},
		"encrypted": {func(c *cluster) Options { return c.options(id) }, false},
		"rebuilt": {func(c *cluster) Options {
			rebuilt := newCluster(2, c.a)
			rebuilt.write(5)
			return rebuilt.options()
		}, false},
	} {
		c, a := inMemory()
		c.write(3)
		interrupt(t, a, c.options())
		c.write(2)
		o := tc.next(c)
		o.Scheduled = name != "requested"
		if m := save(t, a, o); (m.Revision < c.at) != tc.resumed {
			t.Errorf("%s: a backup of revision %d, and the cluster is at %d", name, m.Revision, c.at)
		}
	}
}

func TestFullBackupOfQuietCluster(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	o := c.options()
	o.Full = true
	overwrite(t, a, save(t, a, o).Pieces[0].Name, flipLast)
	save(t, a, o)
	c.wantRestores(t, a)
	c.write(1)
	if m := save(t, a, c.options()); m.Base == 0 {
		t.Error("no increment on the new full backup")
	}
	c.wantRestores(t, a)
}

func TestNoIncrementOnBrokenChain(t *testing.T) {
	for name, damage := range map[string]func(a *Archive, full *Manifest){
		"piece deleted":    func(a *Archive, m *Manifest) { remove(t, a, m.Pieces[0].Name) },
		"piece flipped":    func(a *Archive, m *Manifest) { overwrite(t, a, m.Pieces[0].Name, flipLast) },
		"users deleted":    func(a *Archive, m *Manifest) { remove(t, a, m.Users.Name) },
		"manifest deleted": func(a *Archive, m *Manifest) { remove(t, a, m.ref().name(manifestsDir)) },
		"manifest flipped": func(a *Archive, m *Manifest) { overwrite(t, a, m.ref().name(manifestsDir), flipLast) },
		"marked by verify": func(a *Archive, m *Manifest) { a.markCorrupt(t.Context(), m.ref(), errChecksum) },
	} {
		c, a := inMemory()
		c.auth = 2
		c.write(3)
		full := save(t, a, c.options())
		increments := scrubBackups + 5
		if name == "piece flipped" { // it is read only in a short chain for certain
			increments = 2
		}
		for range increments {
			c.write(1)
			save(t, a, c.options())
		}
		damage(a, full)
		if m := save(t, a, c.options()); m.Base != 0 {
			t.Errorf("%s: the chain was continued", name)
		}
		c.wantRestores(t, a)
	}
}

func TestVerifyMarksAndUnmarks(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	name := save(t, a, c.options()).Pieces[0].Name
	for _, want := range []int{1, 0} { // the second flip repairs the file
		overwrite(t, a, name, flipLast)
		if _, err := a.Verify(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		if marked, err := a.Corrupt(t.Context()); err != nil || len(marked) != want {
			t.Errorf("marked: %v, want %d: %v", marked, want, err)
		}
	}
}

func TestKeyRotation(t *testing.T) {
	old, next := newIdentity(t), newIdentity(t)
	for _, writes := range []int{0, 1} {
		c, a := inMemory()
		c.auth, c.quota = 2, 1
		c.write(3)
		first := save(t, a, c.options(old))
		c.write(writes)
		if m := save(t, a, c.options(next)); m.Base != 0 {
			t.Error("new recipients did not start a new chain")
		}
		c.wantRestores(t, New(a.store, next))
		for _, reader := range []*Archive{New(a.store, old), New(a.store, next)} {
			p, err := reader.Point(t.Context(), ids.UserSpace, first.Revision)
			if err != nil {
				t.Fatal(err)
			}
			_, err = reader.AuthAt(t.Context(), p)
			if err = errors.Join(err, c.restores(t.Context(), reader, p, ids.UserSpace)); err != nil {
				t.Error(err)
			}
		}
		for name, data := range filesOf(t, a) {
			if bytes.Contains(data, []byte("secret-tenant")) {
				t.Errorf("%s shows a quota", name)
			}
		}
		c.write(1)
		save(t, a, c.options(old, next))
		c.write(1)
		if m := save(t, a, c.options(next, old, old)); m.Base == 0 {
			t.Error("the same recipients in another order started a new chain")
		}
	}
}

func TestPlaintextNeedsConsent(t *testing.T) {
	for name, change := range map[string]func(*Archive, *Manifest){
		"intact":  func(*Archive, *Manifest) {},
		"legacy":  func(a *Archive, m *Manifest) { asLegacy(t, a, m) },
		"damaged": func(a *Archive, m *Manifest) { overwrite(t, a, m.ref().name(manifestsDir), flipLast) },
	} {
		c, a := inMemory()
		c.write(3)
		change(a, save(t, a, c.options(newIdentity(t))))
		c.write(1)
		o := c.options()
		if _, err := a.Run(t.Context(), o); !errors.Is(err, ErrPlaintext) {
			t.Errorf("%s: %v", name, err)
		}
		o.AllowPlaintext = true
		save(t, a, o)
		c.wantRestores(t, a)
	}
}

// noData is a store in which data files cannot be created.
type noData struct{ store.Store }

func (s noData) Put(ctx context.Context, name string, from io.Reader) error {
	if strings.HasPrefix(name, dataDir) {
		return errStore
	}
	return s.Store.Put(ctx, name, from)
}

func TestUnwritableLocationFailsSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := inMemory()
		c.a = New(noData{a.store})
		c.write(1)
		began := time.Now()
		if _, err := c.a.Run(t.Context(), c.options()); !errors.Is(err, errStore) || time.Since(began) > stuckAfter/4 {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestEarlierBackupKeepsUsersAndSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := inMemory()
		c.write(3)
		var times []time.Time
		for i := range 3 {
			c.auth, c.quota = uint64(i+2), i
			times = append(times, save(t, a, c.options()).Time.Add(time.Second))
			time.Sleep(time.Minute)
		}
		for i, at := range times {
			p, err := a.PointAt(t.Context(), ids.UserSpace, at)
			if err != nil {
				t.Fatal(err)
			}
			auth, err1 := a.AuthAt(t.Context(), p)
			settings, saved, err2 := a.SettingsAt(t.Context(), p)
			if auth.Revision != uint64(i+2) || !saved || !reflect.DeepEqual(settings, quotaAt(i)) {
				t.Errorf("backup %d: users of %d, settings %q: %v, %v", i, auth.Revision, settings, err1, err2)
			}
		}
	})
}

// TestRestoreIsRepeatable imports one revision while the cluster keeps making backups.
func TestRestoreIsRepeatable(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	at := save(t, a, c.options()).Revision
	seen := map[[32]byte]bool{}
	for i := range 4 {
		p, err := a.Point(t.Context(), ids.UserSpace, at)
		if err != nil {
			t.Fatal(err)
		}
		auth, err := a.AuthAt(t.Context(), p)
		if err != nil {
			t.Fatal(err)
		}
		h, err := a.Restore(t.Context(), p, BumpDefault, auth)
		if err != nil {
			t.Fatal(err)
		}
		seen[h.Header().ID] = true
		c.auth++
		c.write(i)
		o := c.options()
		o.Full = i == 2
		save(t, a, o)
	}
	if len(seen) != 1 {
		t.Errorf("%d different clusters", len(seen))
	}
}

func TestFirstRevisionIsAboveTheArchive(t *testing.T) {
	for _, tc := range []struct{ at, last, bump, want ids.Revision }{
		{10, 10, 0, 10}, {10, 10, 1, 11}, {10, 11, 1, 11 + bumpStep}, {10, 10, bumpStep, 10 + bumpStep},
		{10, 4e8, bumpStep, 10 + bumpStep}, {10, 3e9, bumpStep, 10 + 4*bumpStep},
	} {
		if got := firstRevision(tc.at, tc.last, tc.bump); got != tc.want {
			t.Errorf("%+v: got %d", tc, got)
		}
	}
}

// TestRestoreJumpsPastTheArchive: the last backup may be above the line, although the restore point is below it.
func TestRestoreJumpsPastTheArchive(t *testing.T) {
	c, last := randomChain(t, 1, rand.New(rand.NewPCG(1, 3)), 10)
	at := last.Revision - 1
	if h := prepare(t, c.a, at, BumpDefault).Header(); h.Revision != at || h.Floor != at || h.JumpPast != last.Revision {
		t.Errorf("got revision %d, floor %d and a jump past %d; want %d, %[4]d and %d", h.Revision, h.Floor, h.JumpPast, at, last.Revision)
	}
	if h := prepare(t, c.a, at, 1e12+1).Header(); h.Revision != at+1e12+1 || h.JumpPast != 0 {
		t.Errorf("an exact bump gives revision %d and a jump past %d", h.Revision, h.JumpPast)
	}
}

// TestMomentsSurviveCompaction: the history since the last backup is held, so its points in time count.
func TestMomentsSurviveCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := inMemory()
		c.write(1)
		save(t, a, c.options())
		for range 3 {
			time.Sleep(time.Minute)
			c.write(2)
			c.moments = append(c.moments, Moment{Time: time.Now().UTC(), Revision: c.at})
		}
		c.floor = c.at
		time.Sleep(time.Minute)
		save(t, a, c.options())
		copied := filesOf(t, a).open() // with other file times
		for _, want := range c.moments {
			if got, err := copied.At(t.Context(), want.Time.Add(time.Second)); err != nil || got != want {
				t.Errorf("got %v, want %v: %v", got, want, err)
			}
		}
	})
}

func TestPruneKeepsWhatTheWindowNeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := inMemory()
		c.write(1)
		o := c.options()
		o.Full = true
		var all []*Manifest
		for range 4 { // of one revision, three days apart
			all = append(all, save(t, a, o))
			time.Sleep(72 * time.Hour)
		}
		prune := func(backups, objects int) {
			t.Helper()
			p, err := a.Prune(t.Context(), 28*time.Hour, false) // before the newest backup, which is 72 hours old
			if err != nil || len(p.Backups) != backups || p.Objects != objects {
				t.Fatalf("%+v, want %d backups and %d files: %v", p, backups, objects, err)
			}
		}
		overwrite(t, a, all[2].Pieces[0].Name, flipLast)
		prune(1, 0) // the last one before the window is corrupt, so the one before it stays
		overwrite(t, a, all[2].Pieces[0].Name, flipLast)
		prune(1, 0)
		time.Sleep(readersFor + time.Minute)
		prune(0, 2)
		p, err := a.PointAt(t.Context(), ids.UserSpace, time.Now().Add(-100*time.Hour))
		if err == nil {
			err = c.restores(t.Context(), a, p, ids.UserSpace)
		}
		if err != nil {
			t.Error(err)
		}
	})
}
