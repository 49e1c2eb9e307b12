package archive

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var corruptionsFlag = flag.Int("archive.corruptions", 150, "how many cases TestCorruption tries")

// casesPerSpecimen is how many cases share one archive. A case is reproduced by its seed alone.
const casesPerSpecimen = 50

// specimen is an intact archive, with the truth about each of its backups.
type specimen struct {
	*cluster
	identity *age.HybridIdentity
	keys     []*age.HybridIdentity // empty: it is not encrypted
	files    files
	backups  []specimenBackup
	moments  []Moment // all that were recorded, oldest first
}

type specimenBackup struct {
	*Manifest
	auth  uint64
	quota int
}

// newSpecimen makes two chains, with backups in which only users or settings change.
func newSpecimen(t *testing.T, seed uint64) *specimen {
	c, a := inMemory()
	c.rng = rand.New(rand.NewPCG(seed, 0))
	s := &specimen{cluster: c, identity: newIdentity(t)}
	if seed%2 == 1 {
		s.keys = append(s.keys, s.identity)
	}
	for i := range 7 {
		if c.rng.IntN(2) == 0 || i == 2 {
			c.auth++
		}
		c.quota += c.rng.IntN(2)
		c.splitLocked(worldKey(c.rng.IntN(worldKeys)))
		if i != 2 && (i < 6 || seed%4 < 2) {
			c.write(3)
			c.moments = append(c.moments, Moment{Time: time.Now().UTC(), Revision: c.at})
			s.moments = append(s.moments, c.moments[len(c.moments)-1])
			c.write(2)
		} else {
			c.quota++
		}
		time.Sleep(time.Minute)
		o := c.options(s.keys...)
		o.Full = i == 4
		m := save(t, a, o)
		s.backups = append(s.backups, specimenBackup{m, c.auth, c.quota})
		s.moments = append(s.moments, Moment{Time: m.Time, Revision: m.Revision})
		time.Sleep(time.Minute)
	}
	s.files = filesOf(t, a)
	return s
}

// corrupt flips a bit of a random file, truncates it, swaps it with another one, or deletes it.
func (f files) corrupt(rng *rand.Rand) (out files, what, name string) {
	out = maps.Clone(f)
	names := slices.Sorted(maps.Keys(f))
	if rng.IntN(2) == 0 { // else most cases would hit pieces
		names = slices.DeleteFunc(names, func(n string) bool { return strings.HasPrefix(n, dataDir) })
	}
	name = names[rng.IntN(len(names))]
	data := f[name]
	switch rng.IntN(5) {
	case 0:
		out[name] = data[:rng.IntN(len(data))]
		return out, "truncate", name
	case 1:
		delete(out, name)
		return out, "delete", name
	case 2:
		if other := names[rng.IntN(len(names))]; !bytes.Equal(data, f[other]) {
			out[name], out[other] = f[other], data
			return out, "swap " + other + " with", name
		}
	}
	out[name] = slices.Clone(data)
	out[name][rng.IntN(len(data))] ^= 1 << rng.IntN(8)
	return out, "flip", name
}

// TestCorruption corrupts any one file of an archive. Every way to restore then gives the exact data or says
// that something is damaged, Verify notices, and the next backup that succeeds can be restored.
//
//longtest:long -archive.corruptions=60
//longtest:search
func TestCorruption(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("restores 150 corrupt archives, which is slow under the race detector")
	}
	first := firstSeed(t)
	var exact, refused int
	for seed := first; seed < first+uint64(*corruptionsFlag) && !t.Failed(); {
		synctest.Test(t, func(t *testing.T) {
			s := newSpecimen(t, seed/casesPerSpecimen)
			for ok := true; ok; ok = seed%casesPerSpecimen != 0 && seed < first+uint64(*corruptionsFlag) {
				rng := rand.New(rand.NewPCG(seed, 2))
				f, what, name := s.files.corrupt(rng)
				deleted := ""
				if what == "delete" {
					deleted = name
				}
				results := s.restoreAll(t.Context(), f.open(s.identity), rng, deleted)
				for _, err := range results {
					switch {
					case err == nil:
						exact++
					case isDamaged(err) || deleted != "" && !errors.As(err, &wrongData{}):
						refused++
					default:
						t.Fatalf("seed %d: %s %s: %v", seed, what, name, err)
					}
				}
				if err := s.recovers(t.Context(), f.open(s.identity), deleted); err != nil {
					t.Fatalf("seed %d: %s %s: %v", seed, what, name, err)
				}
				seed++
			}
		})
	}
	t.Logf("%d cases from seed %d: %d restores exact, %d refused", *corruptionsFlag, first, exact, refused)
	if *corruptionsFlag >= 50 && (exact == 0 || refused == 0) {
		t.Error("one of the two outcomes never came up")
	}
}

// restoreAll restores the last backup, a revision and a point in time, each as a whole and for a few keys.
func (s *specimen) restoreAll(ctx context.Context, a *Archive, rng *rand.Rand, deleted string) (out []error) {
	last := s.backups[len(s.backups)-1]
	revision := 2 + ids.Revision(rng.Int64N(int64(s.at-1)))
	moment := s.moments[rng.IntN(len(s.moments))]
	// The oldest backups and the end of an older chain may be deleted on purpose. A point in time then gives
	// the nearest one that is left, and says so.
	lenient := strings.HasPrefix(deleted, manifestsDir)
	k := rng.IntN(worldKeys - 1)
	for _, span := range []ids.Span{ids.UserSpace, {Start: worldKey(k), End: worldKey(k + 1)}} {
		p, err := a.Point(ctx, span, 0)
		if err == nil && (p.Revision != last.Revision || !p.StateTime.Equal(last.Time)) {
			err = wrongData{fmt.Errorf("the last backup is that of %v", p.StateTime)}
		}
		out = append(out, s.check(ctx, a, p, span, err))
		if p, err = a.Point(ctx, span, revision); err == nil && p.Revision != revision {
			err = wrongData{fmt.Errorf("revision %d for %d", p.Revision, revision)}
		}
		out = append(out, s.check(ctx, a, p, span, err))
		if p, err = a.PointAt(ctx, span, moment.Time.Add(time.Second)); err == nil {
			got := Moment{Time: p.Time, Revision: p.Revision}
			if got != moment && !(lenient && slices.Contains(s.moments, got) && got.Time.Before(moment.Time)) {
				err = wrongData{fmt.Errorf("%v for %v", got, moment)}
			}
		}
		out = append(out, s.check(ctx, a, p, span, err))
	}
	return out
}

// check compares keys, users and settings at a point with the truth.
func (s *specimen) check(ctx context.Context, a *Archive, p *Point, span ids.Span, err error) error {
	if err != nil {
		return err
	}
	if err = s.restores(ctx, a, p, span); !span.Contains(ids.UserSpace.Start) {
		return err
	}
	if err != nil {
		h, imports := a.Restore(ctx, p, BumpDefault, usersAt(0))
		if imports == nil {
			imports = h.Read(ctx, ids.UserSpace, "", func(*restore.Version) error { return nil })
		}
		if imports == nil {
			return wrongData{fmt.Errorf("an import would succeed despite: %v", err)}
		}
		return err
	}
	auth, err := a.AuthAt(ctx, p)
	if err != nil {
		return err
	}
	settings, _, err := a.SettingsAt(ctx, p)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(s.backups, func(b specimenBackup) bool { return b.Time.Equal(p.StateTime) })
	if i < 0 || !reflect.DeepEqual(auth, usersAt(s.backups[i].auth)) ||
		!reflect.DeepEqual(settings, quotaAt(s.backups[i].quota)) {
		return wrongData{fmt.Errorf("users %v and settings %q as of %v", auth, settings, p.StateTime)}
	}
	h, err := a.Restore(ctx, p, BumpDefault, auth)
	if err != nil {
		return err
	}
	want := len(history(s.all, ids.UserSpace, 1, p.Revision, true))
	err = h.Versions(ctx, func(*restore.Version) error { want--; return nil })
	if err == nil && want != 0 {
		err = wrongData{fmt.Errorf("an import lacks %d versions", want)}
	}
	return err
}

// recovers verifies the archive, and makes the next backup.
func (s *specimen) recovers(ctx context.Context, a *Archive, deleted string) error {
	v, err := a.Verify(ctx, nil)
	if err != nil {
		return err
	}
	// Nothing depends on these two: the pointer to the last backup, and the end of the first chain.
	optional := deleted == latestName || deleted == s.backups[3].ref().name(manifestsDir)
	if len(v.Problems) == 0 && !optional {
		return errors.New("verify found no problem")
	}
	c := s.copy(1)
	c.a = a
	c.write(c.rng.IntN(2))
	m, err := a.Run(ctx, c.options(s.keys...))
	if err != nil {
		return fmt.Errorf("the next backup: %w", err)
	}
	p, err := a.Point(ctx, ids.UserSpace, 0)
	if err == nil {
		after := &specimen{cluster: c, backups: []specimenBackup{{m, c.auth, c.quota}}}
		err = after.check(ctx, a, p, ids.UserSpace, nil)
	}
	if err != nil {
		return fmt.Errorf("the next backup does not restore: %w", err)
	}
	return nil
}

// TestEveryBitOfAManifest includes the bits that would make a manifest look like one without a checksum.
func TestEveryBitOfAManifest(t *testing.T) {
	c, a := inMemory()
	c.write(1)
	name := save(t, a, c.options()).ref().name(manifestsDir)
	data := filesOf(t, a)[name]
	stripped := append(slices.Clone(data[:len(data)-checksumBytes]), '}')
	ref := Ref{Revision: c.at}
	if _, err := (files{name: stripped}).open().Manifest(t.Context(), ref); !isDamaged(err) {
		t.Errorf("without its checksum: %v", err)
	}
	for bit := range 8 * len(data) {
		flipped := slices.Clone(data)
		flipped[bit/8] ^= 1 << (bit % 8)
		if _, err := (files{name: flipped}).open().Manifest(t.Context(), ref); !isDamaged(err) {
			t.Fatalf("%s: %v", flipped, err)
		}
	}
}

// TestPrefixOfLargePiece stops reading long before zstd's own checksum at the end of the piece.
func TestPrefixOfLargePiece(t *testing.T) {
	c, a := inMemory()
	for _, key := range []string{"a", "b", "c", "d"} {
		value := make([]byte, 200_000)
		_, _ = rand.NewChaCha8([32]byte{key[0]}).Read(value)
		c.put(key, string(value), 0)
	}
	overwrite(t, a, save(t, a, c.options()).Pieces[0].Name, func(data []byte) []byte {
		data[1000] ^= 1
		return data
	})
	span := ids.Span{Start: worldKey(0), End: worldKey(1)}
	p, err := a.Point(t.Context(), span, 0)
	if err == nil {
		err = c.restores(t.Context(), a, p, span)
	}
	if !isDamaged(err) {
		t.Errorf("got %.100v, want a damaged piece", err)
	}
}

func TestNoSnapshotFileFromCorruptBackup(t *testing.T) {
	c, a := inMemory()
	c.auth = 2
	c.write(5)
	for _, f := range save(t, a, c.options()).files() {
		overwrite(t, a, f.name, flipLast)
		p, err := a.Point(t.Context(), ids.UserSpace, 0)
		if err != nil {
			t.Fatal(err)
		}
		from := Past{Archive: a, Point: p}
		s, err := backup.New(backup.Config{
			FS: vfs.NewMem(), Dir: "tmp", Cluster: from, Leases: from.Leases, Auth: from.Auth,
			Settings: func(context.Context) (map[string][]byte, error) { return nil, nil },
			Members:  func(context.Context) ([]etcdfile.Record, error) { return nil, nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		err = s.Snapshot(t.Context(), backup.Options{}, func(*backup.Snapshot) error { return nil })
		if !isDamaged(errors.Join(err, s.Close())) {
			t.Errorf("with %s corrupt: %v", f.name, err)
		}
		overwrite(t, a, f.name, flipLast)
	}
}
