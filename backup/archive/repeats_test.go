package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
)

// restarting reads as release 0.7.0 does: if the local replica fails after some versions, another one starts the read
// again, into the same callback. That one can fail too.
type restarting struct {
	Cluster
	restarts *int // those that repeated something
	rng      *rand.Rand
}

func (c restarting) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64, fn func(*kvevent.Event) bool,
) error {
	var all []*kvevent.Event
	err := c.Cluster.History(ctx, d, span, floor, to, index, func(ev *kvevent.Event) bool {
		all = append(all, ev)
		return true
	})
	if err != nil {
		return err
	}
	failsAt := func() int {
		n := c.rng.IntN(len(all) + 1)
		for n < len(all) && all[n].Replaced { // no error comes within a revision of a key
			n++
		}
		return n
	}
	local, remote := all[:failsAt()], all
	if c.rng.IntN(3) == 0 {
		remote = all[:failsAt()]
		err = &ids.UnavailableError{Range: d.ID, Reason: "the node died"}
	}
	if len(local) > 0 && len(remote) > 0 {
		*c.restarts++
	}
	for _, ev := range slices.Concat(local, remote) {
		if !fn(ev) {
			return nil
		}
	}
	return err
}

// earlierNodes write pieces as release 0.7.0 does, without a check. Both functions may be nil.
type earlierNodes struct {
	*cluster
	through func(Cluster) Cluster                   // changes how the history is read
	spoil   func([]*kvevent.Event) []*kvevent.Event // changes what is written
}

func (n earlierNodes) Write(ctx context.Context, _ ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	var from Cluster = n.cluster
	floor := t.Floor
	if t.From > 0 {
		from, floor = increments{from}, t.From
	}
	if n.through != nil {
		from = n.through(from)
	}
	var events []*kvevent.Event
	span := ids.Span{Start: t.Start, End: t.End}
	err := backup.ReadSpan(ctx, from, zap.NewNop(), span, ids.Revision(floor), ids.Revision(t.To), func(ev *kvevent.Event) error {
		events = append(events, ev)
		return nil
	})
	if err != nil || len(events) == 0 {
		return &pontoonpb.BackupPiece{From: t.From}, err
	}
	if n.spoil != nil {
		events = n.spoil(events)
	}
	recipients, _ := ParseRecipients(t.Recipients)
	var data bytes.Buffer
	e, err := newEncoder(&data, recipients)
	sum := summarizer{base: ids.Revision(t.From), leases: map[int64]attachment{}}
	for _, ev := range events {
		sum.add(ev)
		err = errors.Join(err, e.add(ev))
	}
	err = errors.Join(err, e.close())
	digest := sha256.Sum256(data.Bytes())
	p := &pontoonpb.BackupPiece{
		From: t.From, Name: pieceName(t, len(recipients) > 0), Size: int64(data.Len()), Sha256: digest[:],
		Versions: e.versions, Summary: sum.encode(),
	}
	return p, errors.Join(err, n.a.store.Put(ctx, p.Name, &data))
}

// saveAsEarlier makes a backup whose pieces and manifest are those of release 0.7.0.
func saveAsEarlier(t *testing.T, n earlierNodes, o Options) *Manifest {
	t.Helper()
	o.Nodes = n
	m := save(t, n.a, o)
	m.Order = orderUnchecked
	if err := n.a.putJSON(t.Context(), m.ref().name(manifestsDir), m); err != nil {
		t.Fatal(err)
	}
	return m
}

func verified(t *testing.T, a *Archive) *Verified {
	t.Helper()
	v, err := a.Verify(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// TestRepeatsAreDropped restores every revision of chains that release 0.7.0 has spoiled, as a whole and in parts.
func TestRepeatsAreDropped(t *testing.T) {
	first := firstSeed(t)
	spoiled := 0
	for seed := first; seed < first+25 && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			c, a := inMemory()
			c.rng = rand.New(rand.NewPCG(seed, 0))
			c.splitLocked(worldKey(c.rng.IntN(worldKeys)))
			restarts := make([]int, 3)
			for i := range restarts {
				c.write(1 + c.rng.IntN(6))
				counts := make(chan *int, 2) // one for each piece, because they are written concurrently
				saveAsEarlier(t, earlierNodes{cluster: c, through: func(from Cluster) Cluster {
					r := restarting{Cluster: from, restarts: new(int), rng: rand.New(rand.NewPCG(seed, uint64(i)))}
					counts <- r.restarts
					return r
				}}, c.options())
				for len(counts) > 0 {
					restarts[i] += *<-counts
				}
			}
			k := c.rng.IntN(worldKeys - 1)
			for at := ids.Revision(2); at <= c.at; at++ {
				for _, span := range []ids.Span{ids.UserSpace, {Start: worldKey(k), End: worldKey(k + 1)}} {
					p, err := a.Point(t.Context(), span, at)
					if err == nil {
						err = c.restores(t.Context(), a, p, span)
					}
					if err != nil {
						t.Fatalf("seed %d: %v", seed, err)
					}
				}
			}
			want := len(slices.DeleteFunc(restarts, func(n int) bool { return n == 0 }))
			spoiled += want
			if v := verified(t, a); len(v.Problems) > 0 || len(v.Repeating) != want || v.NewestRepeats != (want > 0) {
				t.Errorf("seed %d: %d backups are spoiled, but verify says %+v", seed, want, v)
			}
		})
	}
	if spoiled == 0 {
		t.Error("no backup was spoiled")
	}
}

// arranged returns a function that writes the versions with the given letters: a is the first, and A a changed copy.
func arranged(letters string, change func(*kvevent.Event)) func([]*kvevent.Event) []*kvevent.Event {
	return func(events []*kvevent.Event) (out []*kvevent.Event) {
		for _, letter := range letters {
			if letter >= 'a' {
				out = append(out, events[letter-'a'])
				continue
			}
			changed := *events[letter-'A']
			change(&changed)
			out = append(out, &changed)
		}
		return out
	}
}

func withFourKeys() (*cluster, *Archive) {
	c, a := inMemory()
	for _, key := range []string{"a", "b", "c", "d"} {
		c.put(key, "value", 0)
	}
	return c, a
}

func otherValue(ev *kvevent.Event) { ev.Value = []byte("other") }

// TestRepeatsAreCompared: a restore, an import and Verify agree on which pieces can be restored.
func TestRepeatsAreCompared(t *testing.T) {
	for _, tc := range []struct {
		letters string
		change  func(*kvevent.Event)
		intact  bool
	}{
		{letters: "aabcd", intact: true},
		{letters: "abcdabcd", intact: true},
		{letters: "abcabbcdcd", intact: true},
		{letters: "abcaBcd", change: otherValue},
		{letters: "aAbcd", change: otherValue},
		{letters: "abcdD", change: func(ev *kvevent.Event) { ev.Lease = 7 }},
		{letters: "abaBcd", change: func(ev *kvevent.Event) { ev.Version++ }},
		{letters: "abaBcd", change: func(ev *kvevent.Event) { ev.Create-- }},
		{letters: "abaBcd", change: func(ev *kvevent.Event) { ev.Tombstone = true }},
		{letters: "acabcd"}, // the first replica lacks a version
		{letters: "abcacd"}, // the second one does
		{letters: "abcabd"},
		{letters: "abcdabc"},
		{letters: "bcda"},
	} {
		c, a := withFourKeys()
		saveAsEarlier(t, earlierNodes{cluster: c, spoil: arranged(tc.letters, tc.change)}, c.options())
		v := verified(t, a)
		corrupt, err := a.Corrupt(t.Context())
		if err != nil || v.NewestIntact != tc.intact || v.NewestRepeats != tc.intact || (len(corrupt) == 0) != tc.intact {
			t.Errorf("%s: verify says %+v, and marks %v: %v", tc.letters, v, corrupt, err)
		}
		p, err := a.Point(t.Context(), ids.UserSpace, 0)
		if err != nil {
			t.Fatal(err)
		}
		imported := 0
		results := map[string]error{
			"all keys":  c.restores(t.Context(), a, p, ids.UserSpace),
			"first key": c.restores(t.Context(), a, p, ids.Span{Start: worldKey(0), End: worldKey(1)}),
			"import": prepare(t, a, 0, 0).Versions(t.Context(), func(*restore.Version) error {
				imported++
				return nil
			}),
		}
		for what, err := range results {
			if tc.intact && (err != nil || imported != 4) || !tc.intact && !isDamaged(err) {
				t.Errorf("%s, %s: %v; %d versions imported", tc.letters, what, err, imported)
			}
		}
	}
}

func TestDifferingRepeatsNameThePreviousBackup(t *testing.T) {
	c, a := withFourKeys()
	previous := save(t, a, c.options()).Revision
	c.put("a", "new", 0)
	saveAsEarlier(t, earlierNodes{cluster: c, spoil: arranged("aA", otherValue)}, c.options())
	if _, err := state(t, a, 0); !strings.Contains(fmt.Sprint(err), fmt.Sprint("that of revision ", previous)) {
		t.Errorf("got %v, want an error that names revision %d", err, previous)
	}
	if _, err := state(t, a, previous); err != nil {
		t.Error(err)
	}
}

// TestVerifyWithoutKey: only the key reveals a spoiled backup, so only a check with the key may clear its mark.
func TestVerifyWithoutKey(t *testing.T) {
	key := newIdentity(t)
	for _, letters := range []string{"ababcd", "abaBcd"} {
		c, a := withFourKeys()
		saveAsEarlier(t, earlierNodes{cluster: c, spoil: arranged(letters, otherValue)}, c.options(key))
		if v := verified(t, New(a.store, key)); v.Undecrypted != 0 || len(v.Problems)+len(v.Repeating) != 1 {
			t.Errorf("%s, with the key: %+v", letters, v)
		}
		for _, keyless := range []*Archive{a, New(a.store, newIdentity(t))} {
			if v := verified(t, keyless); v.Undecrypted != 1 || len(v.Problems) > 0 {
				t.Errorf("%s, without the key: %+v", letters, v)
			}
		}
		c.write(1)
		m := save(t, a, c.options(key))
		if m.Base != 0 {
			t.Errorf("%s: the mark was cleared, and the chain continued", letters)
		}
		overwrite(t, a, m.Pieces[0].Name, flipLast)
		if v := verified(t, a); len(v.Problems) != 1 {
			t.Errorf("%s: a checksum mismatch without the key: %+v", letters, v)
		}
	}
}

// garbling changes the versions of each read.
type garbling struct {
	*world
	change func([]*kvevent.Event) []*kvevent.Event
}

func (g garbling) History(
	_ context.Context, _ *ids.Descriptor, span ids.Span, floor, to ids.Revision, _ uint64, fn func(*kvevent.Event) bool,
) error {
	for _, ev := range g.change(history(g.all, span, floor, to, true)) {
		if !fn(ev) {
			break
		}
	}
	return nil
}

func (g garbling) Versions(
	ctx context.Context, d *ids.Descriptor, span ids.Span, _, to ids.Revision, index uint64, fn func(*kvevent.Event) bool,
) error {
	return g.History(ctx, d, span, 1, to, index, fn)
}

// TestWriterChecksVersions: a node leaves no file that a restore would reject, whatever its replica returns.
func TestWriterChecksVersions(t *testing.T) {
	for _, tc := range []struct {
		name, letters string
		change        func(*kvevent.Event)
		from          int64
	}{
		{name: "intact", letters: "abcd"},
		{name: "started again", letters: "abcabcd"},
		{name: "one version twice", letters: "aabcd"},
		{name: "too new", letters: "abcD", change: func(ev *kvevent.Event) { ev.Rev = 100 }},
		{name: "in the base", letters: "abcd", from: 2},
		{name: "another span", letters: "abcD", change: func(ev *kvevent.Event) { ev.Key = worldKey(6) }},
		{name: "created later", letters: "abcD", change: func(ev *kvevent.Event) { ev.Create++ }},
	} {
		c, a := withFourKeys()
		from := garbling{world: c.world, change: arranged(tc.letters, tc.change)}
		p, err := a.write(t.Context(), from, zap.NewNop(), &pontoonpb.BackupWrite{
			Start: worldKey(0), End: worldKey(5), From: tc.from, Floor: 1, To: int64(c.at),
		})
		intact := tc.name == "intact"
		if (err == nil) != intact || intact && !p.OrderChecked || (len(filesOf(t, a)) > 0) != intact {
			t.Errorf("%s: wrote %v, with error %v", tc.name, p, err)
		}
		if tc.name == "started again" && !errors.Is(err, order.ErrOutOfOrder) {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

// timingOut is a store whose data files cannot be read in time.
type timingOut struct{ store.Store }

func (s timingOut) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	if strings.HasPrefix(name, dataDir) {
		return nil, context.DeadlineExceeded
	}
	return s.Store.Get(ctx, name, offset)
}

// TestPastIsNotResumed: a read of backups can fail anywhere, so it must not look like a range that is briefly away.
func TestPastIsNotResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := withFourKeys()
		save(t, a, c.options())
		p, err := a.Point(t.Context(), ids.UserSpace, 0)
		if err != nil {
			t.Fatal(err)
		}
		past := Past{Archive: New(timingOut{a.store}), Point: p}
		err = backup.ReadSpan(t.Context(), past, zap.NewNop(), ids.UserSpace, 1, c.at, func(*kvevent.Event) error { return nil })
		if err == nil || backup.NoQuorum(err) {
			t.Errorf("got %v, want the store's error", err)
		}
	})
}
