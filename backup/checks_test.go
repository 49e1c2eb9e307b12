package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// scripted is a cluster whose replica returns given versions, valid or not.
type scripted struct {
	*world
	events []*kvevent.Event
}

func (s scripted) History(
	_ context.Context, _ *ids.Descriptor, _ ids.Span, _, _ ids.Revision, _ uint64, fn func(*kvevent.Event) bool,
) error {
	for _, ev := range s.events {
		if !fn(ev) {
			break
		}
	}
	return nil
}

func scriptedService(t *testing.T, cfg Config, events []*kvevent.Event, leases []etcdfile.Lease) *Service {
	t.Helper()
	w := newWorld(1)
	w.calm = true
	w.current = 10
	cfg.Dir = "tmp"
	cfg.Cluster = scripted{world: w, events: events}
	cfg.Members = noMembers
	cfg.Settings = noSettings
	cfg.Auth = noUsers
	cfg.Leases = func(context.Context) ([]etcdfile.Lease, error) { return leases, nil }
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func putOf(key string, rev ids.Revision, op uint32) *kvevent.Event {
	return &kvevent.Event{Key: ids.UserKey([]byte(key)), Rev: rev, Op: op, Create: rev, Version: 1, Value: []byte("value")}
}

// TestSnapshotChecksWhatItWrites: a snapshot, or the export of a prefix, fails before its first byte if a restore would
// reject it.
func TestSnapshotChecksWhatItWrites(t *testing.T) {
	a, b := putOf("t/a", 2, 0), putOf("t/b", 3, 0)
	uncreated := putOf("t/b", 3, 0)
	uncreated.Create = 0
	unnumbered := putOf("t/b", 3, 0)
	unnumbered.Version = 0
	for _, tc := range []struct {
		name   string
		events []*kvevent.Event
		leases []etcdfile.Lease
		intact bool
	}{
		{name: "intact", events: []*kvevent.Event{a, b}, intact: true},
		{name: "a key twice in a transaction", events: []*kvevent.Event{putOf("t/a", 2, 1), a}, intact: true},
		{name: "started again", events: []*kvevent.Event{a, b, a, b}},
		{name: "one version twice", events: []*kvevent.Event{a, a, b}},
		{name: "oldest first", events: []*kvevent.Event{a, putOf("t/a", 3, 0)}},
		{name: "two keys with one ordinal", events: []*kvevent.Event{a, putOf("t/b", 2, 0)}},
		{name: "too new", events: []*kvevent.Event{a, putOf("t/b", 11, 0)}},
		{name: "no create revision", events: []*kvevent.Event{a, uncreated}},
		{name: "no version number", events: []*kvevent.Event{a, unnumbered}},
		{name: "a lease without an ID", events: []*kvevent.Event{a}, leases: []etcdfile.Lease{{TTL: 5}}},
	} {
		for _, scope := range []Scope{{}, {Prefix: "t/", Namespace: true}} {
			if tc.leases != nil && !scope.whole() {
				continue // an export has only the leases of its keys
			}
			synctest.Test(t, func(t *testing.T) {
				s := scriptedService(t, Config{FS: vfs.NewMem()}, tc.events, tc.leases)
				var file bytes.Buffer
				err := s.Snapshot(t.Context(), Options{Scope: scope}, func(snap *Snapshot) error {
					_, err := snap.WriteTo(&file)
					return err
				})
				if (err == nil) != tc.intact || (file.Len() > 0) != tc.intact {
					t.Errorf("%s, prefix %q: wrote %d bytes, with error %v", tc.name, scope.Prefix, file.Len(), err)
				}
			})
		}
	}
}

func TestHashRejectsRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := putOf("a", 2, 0)
		if h, err := scriptedService(t, Config{FS: vfs.NewMem()}, []*kvevent.Event{a, a}, nil).Hash(t.Context(), 0); err == nil {
			t.Errorf("got %+v, want an error", h)
		}
	})
}

// TestCorruptSortedRun: the checksum of a snapshot must not vouch for a bit that flipped in a temporary file.
func TestCorruptSortedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		s := scriptedService(t, Config{FS: fs, MemoryBytes: 1}, []*kvevent.Event{putOf("a", 2, 0), putOf("b", 3, 0)}, nil)
		err := s.Snapshot(t.Context(), Options{}, func(snap *Snapshot) error {
			run, err := fs.OpenReadWrite(fs.PathJoin(snap.sorted.dir, "run-000000"), vfs.WriteCategoryUnspecified)
			if err != nil {
				return err
			}
			defer run.Close()
			info, err := run.Stat()
			if err == nil {
				_, err = run.WriteAt([]byte{0}, info.Size()-1)
			}
			if err == nil {
				_, err = snap.WriteTo(io.Discard)
			}
			return err
		})
		if !errors.Is(err, errCorruptRun) {
			t.Errorf("got %v, want %v", err, errCorruptRun)
		}
	})
}
