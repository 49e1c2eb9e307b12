package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
)

// quiet is a cluster without faults, whose only node writes to a directory.
func quiet(t *testing.T) (*world, *Archive, Options) {
	w := newWorld(1)
	w.calm = true
	a, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	w.a = a
	return w, a, withDefaults(Options{
		Cluster: w, Nodes: w, ClusterID: 1, Logger: zap.NewNop(),
		Leases: func(context.Context) ([]Lease, error) { return []Lease{{ID: 1, TTL: 10}}, nil },
	})
}

// withDefaults fills in the dependencies that a test has left out, as those of a cluster without users and settings.
func withDefaults(o Options) Options {
	if o.Auth == nil {
		o.Auth = func(context.Context) (etcdfile.Auth, error) { return etcdfile.Auth{}, nil }
	}
	if o.Settings == nil {
		o.Settings = func(context.Context) (map[string][]byte, error) { return nil, nil }
	}
	if o.Witness == nil {
		o.Witness = &witness{}
	}
	o.LeasesIn = func(ctx context.Context, span ids.Span) ([]Lease, error) {
		all, err := o.Leases(ctx)
		return slices.DeleteFunc(all, func(l Lease) bool { return !span.Contains(ids.LeaseKey(l.ID)) }), err
	}
	o.RevokedLeases = func(context.Context) ([]backup.RevokedLease, error) { return nil, nil }
	o.MaySeal = func(context.Context) (bool, error) { return true, nil }
	o.Progress = func(Progress) {}
	return o
}

// witness is a cluster with one disk that never loses a setting.
type witness struct {
	mu       sync.Mutex
	settings map[string][]byte
}

func (*witness) Disks(context.Context) ([]uint64, error) { return []uint64{1}, nil }

func (w *witness) Settings(context.Context) (map[string][]byte, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.settings), nil
}

func (w *witness) PutSetting(_ context.Context, name string, value []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.settings == nil {
		w.settings = map[string][]byte{}
	}
	w.settings[name] = value
	return nil
}

func (w *world) put(key, value string, lease int64) {
	w.at++
	w.all = append(w.all, &version{
		Key: ids.UserKey([]byte(key)), Value: []byte(value),
		Rev: w.at, Create: w.at, Version: 1, Lease: lease})
}

func save(t *testing.T, a *Archive, o Options) *Manifest {
	t.Helper()
	m, err := a.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func state(t *testing.T, a *Archive, at ids.Revision) (string, error) {
	t.Helper()
	p, err := a.Point(t.Context(), ids.UserSpace, at)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	err = a.History(t.Context(), p, ids.UserSpace, p.Revision, func(ev *kvevent.Event) bool {
		fmt.Fprintf(&b, "%s=%s ", ids.EtcdKey(ev.Key), ev.Value)
		return true
	})
	return b.String(), err
}

// TestManyBackups reads a chain that is longer than the number of backups that are merged at once.
func TestManyBackups(t *testing.T) {
	longtest.Skip(t)
	w, a, o := quiet(t)
	for i := range 3*mergeMax + 5 {
		w.put(string(rune('a'+i%worldKeys)), fmt.Sprint(i), 0)
		save(t, a, o)
	}
	got, err := state(t, a, 0)
	if want := "a=72 b=73 c=74 d=75 e=76 f=69 g=70 h=71 "; err != nil || got != want {
		t.Errorf("%q, want %q (%v)", got, want, err)
	}
	if got, err := state(t, a, 4); err != nil || got != "a=0 b=1 c=2 " {
		t.Errorf("at revision 4: %q (%v)", got, err)
	}
}

// TestEncrypted: the cluster writes pieces that only the owner of the identity reads.
func TestEncrypted(t *testing.T) {
	w, a, o := quiet(t)
	//lint:ignore SA1019 Classic keys are still supported. The other tests use post-quantum keys.
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	other := newIdentity(t)
	o.Recipients = []string{id.Recipient().String()}
	w.put("a", "secret", 0)
	save(t, a, o)
	err = a.store.List(t.Context(), dataDir, func(f store.Object) error {
		data := new(bytes.Buffer)
		if _, err := data.ReadFrom(a.open(t.Context(), f.Name)); err != nil {
			return err
		}
		if !strings.HasPrefix(data.String(), "age-encryption.org/") {
			t.Errorf("%s begins with %q", f.Name, data.String()[:20])
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := state(t, a, 0); !errors.Is(err, ErrEncrypted) {
		t.Errorf("without an identity: %v", err)
	}
	_, err = state(t, New(a.store, other), 0)
	if err == nil || !strings.Contains(err.Error(), "any of the given identities") {
		t.Errorf("with another identity: %v", err)
	}
	if got, err := state(t, New(a.store, id), 0); err != nil || got != "a=secret " {
		t.Errorf("with the identity: %q, %v", got, err)
	}
	if v, err := a.Verify(t.Context(), nil); err != nil || len(v.Problems) > 0 || v.Pieces == 0 {
		t.Errorf("verify needs no identity: %+v, %v", v, err)
	}
	o.Recipients = []string{"age1mistyped"}
	w.put("a", "b", 0)
	if _, err := a.Run(t.Context(), o); err == nil || !strings.Contains(err.Error(), "age-keygen") {
		t.Errorf("a wrong recipient: %v", err)
	}
}

// TestNotShared: nodes with directories of their own are refused.
func TestNotShared(t *testing.T) {
	w, a, o := quiet(t)
	w.put("a", "1", 0)
	var err error
	if w.a, err = Open(filepath.Join(t.TempDir(), "other")); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Run(t.Context(), o); err == nil || !strings.Contains(err.Error(), "mount the same") {
		t.Errorf("two directories: %v", err)
	}
}

// TestHashOfPast: the hash of a restored revision is that of the cluster, and leases are not forgotten.
func TestHashOfPast(t *testing.T) {
	w, a, o := quiet(t)
	hash := func(cl backup.Cluster) backup.Hash {
		t.Helper()
		s, err := backup.New(backup.Config{FS: vfs.NewMem(), Dir: "tmp", Cluster: cl})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		h, err := s.Hash(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	for i := range 20 {
		w.put(string(rune('a'+i%worldKeys)), fmt.Sprint(i), int64(i%3))
		if i%6 == 0 {
			save(t, a, o)
		}
	}
	save(t, a, o)
	p, err := a.Point(t.Context(), ids.UserSpace, 0)
	if err != nil {
		t.Fatal(err)
	}
	got, want := hash(Past{Archive: a, Point: p}), hash(w)
	if got.Sum != want.Sum || got.Revision != want.Revision {
		t.Errorf("the hash is %+v, that of the cluster %+v", got, want)
	}
	if len(p.Leases) != 1 || p.Leases[0] != (Lease{ID: 1, TTL: 10}) {
		t.Errorf("leases: %v", p.Leases)
	}
	past := Past{Archive: a, Point: p}
	s, err := backup.New(backup.Config{FS: vfs.NewMem(), Dir: "tmp", Cluster: past, Leases: past.Leases, Auth: past.Auth,
		Settings: func(context.Context) (map[string][]byte, error) { return nil, nil },
		Members:  func(context.Context) ([]etcdfile.Record, error) { return nil, nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var file bytes.Buffer
	err = s.Snapshot(t.Context(), backup.Options{}, func(snap *backup.Snapshot) error {
		_, err := snap.WriteTo(&file)
		return err
	})
	if err != nil || file.Len() < 4096 {
		t.Errorf("a snapshot file of %d bytes: %v", file.Len(), err)
	}
}

// TestAt finds the revision of a time.
func TestAt(t *testing.T) {
	w, a, o := quiet(t)
	w.put("a", "1", 0)
	save(t, a, o)
	began := time.Now()
	o.Moments = func(after ids.Revision) (out []Moment) {
		for r := max(after+1, 2); r < w.at; r++ {
			out = append(out, Moment{Time: began.Add(time.Duration(r) * time.Microsecond), Revision: r})
		}
		return out
	}
	for range 5 {
		w.put("a", "2", 0)
	}
	time.Sleep(20 * time.Millisecond)
	last := save(t, a, o)
	for _, tc := range []struct {
		at   time.Time
		want ids.Revision
	}{
		{began.Add(3 * time.Microsecond), 3}, {began.Add(5500 * time.Nanosecond), 5},
		{last.Time, last.Revision}, {time.Now(), last.Revision}, {last.Time.Add(time.Hour), 0},
		{began, 2}, {began.Add(-time.Hour), 0},
	} {
		got, err := a.At(t.Context(), tc.at)
		if got.Revision != tc.want || (err != nil) != (tc.want == 0) {
			t.Errorf("at %v: revision %d (%v), want %d", tc.at.Sub(began), got.Revision, err, tc.want)
		}
	}
}
