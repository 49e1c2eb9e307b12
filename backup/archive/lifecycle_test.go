package archive

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var sequencesFlag = flag.Int("archive.sequences", 25, "how many sequences TestLifecycle tries")

// TestLifecycle runs random sequences of what happens to backups over months: requested, scheduled and
// interrupted backups, changes of recipients and retention, prunes, compactions, restarts, restored, rebuilt
// and rolled-back clusters, storage errors and lost files. Every backup that reports success restores, and so
// does every point in time that the archive offers.
//
//longtest:long -archive.sequences=10
//longtest:search -archive.sequences=50
func TestLifecycle(t *testing.T) {
	first := firstSeed(t)
	keys := []*age.HybridIdentity{newIdentity(t), newIdentity(t)}
	count := map[string]int{}
	sequences := longtest.Pick(5, *sequencesFlag)
	for i := 0; i < sequences && !t.Failed(); i++ {
		seed := first + uint64(i)
		synctest.Test(t, func(t *testing.T) {
			l := newLifecycle(t.Context(), seed, keys, count)
			if err := l.run(); err != nil {
				t.Errorf("seed %d: after %v: %v", seed, l.steps, err)
			}
		})
	}
	t.Logf("%d sequences from seed %d: %v", sequences, first, count)
}

type lifecycle struct {
	*cluster // the one that runs now
	ctx      context.Context
	dice     *rand.Rand
	store    *memory
	keys     []*age.HybridIdentity
	reader   *Archive // has all keys
	count    map[string]int
	steps    []string

	recipients []*age.HybridIdentity
	plaintext  bool
	keep       time.Duration

	saved *cluster // a copy of the data directories, or nil
	eras  []era
	lost  bool // a file was deleted, so older points may be gone
}

// era is the time from which a cluster ran.
type era struct {
	since time.Time
	*cluster
}

func newLifecycle(ctx context.Context, seed uint64, keys []*age.HybridIdentity, count map[string]int) *lifecycle {
	s := newMemory(rand.New(rand.NewPCG(seed, 1)))
	s.faults = false
	l := &lifecycle{
		cluster: newCluster(seed, New(s)), ctx: ctx, dice: rand.New(rand.NewPCG(seed, 2)), store: s, keys: keys,
		reader: New(s, keys[0], keys[1]), count: count, keep: 48 * time.Hour,
	}
	l.calm, l.recipients, l.eras = false, keys[:seed%2], []era{{cluster: l.cluster}}
	return l
}

func (l *lifecycle) run() error {
	steps := []struct {
		name string
		do   func() error
	}{
		{"create", func() error { return l.backup(false, false) }},
		{"create --full", func() error { return l.backup(false, true) }},
		{"scheduled", func() error { return l.backup(true, false) }},
		{"scheduled", func() error { return l.backup(true, l.dice.IntN(4) == 0) }},
		{"interrupted", l.interrupted}, {"edit", l.edit}, {"prune", l.prune}, {"compact", l.compact},
		{"restart", l.restart}, {"rollback", l.rollback}, {"twin", l.twin}, {"lose", l.lose},
	}
	for range 10 + l.dice.IntN(10) {
		l.live()
		step := steps[l.dice.IntN(len(steps))]
		l.steps = append(l.steps, step.name)
		if err := step.do(); err != nil {
			return err
		}
	}
	return l.checkPoints()
}

// live lets clients work, or not.
func (l *lifecycle) live() {
	l.calm = l.dice.IntN(3) == 0
	for range l.dice.IntN(3) {
		time.Sleep(time.Duration(1+l.dice.IntN(100)) * time.Second)
		l.happenLocked()
		l.moments = append(l.moments, Moment{Time: time.Now().UTC(), Revision: l.at})
	}
	if l.dice.IntN(6) == 0 {
		l.quota++
	}
	time.Sleep(time.Second)
}

// attempt makes one backup while the store fails now and then.
func (l *lifecycle) attempt(ctx context.Context, c *cluster, scheduled, full bool) (*Manifest, error) {
	o := c.options(l.recipients...)
	o.Scheduled, o.Full, o.AllowPlaintext, o.Hold, o.HoldFor = scheduled, full, l.plaintext, nextHold, time.Hour
	l.store.faults = true
	defer func() { l.store.faults = false }()
	return c.a.Run(ctx, o)
}

func (l *lifecycle) newest() *Manifest {
	refs, _ := l.reader.Backups(l.ctx)
	if len(refs) == 0 {
		return nil
	}
	m, _ := l.reader.Manifest(l.ctx, refs[len(refs)-1])
	return m
}

func (l *lifecycle) backup(scheduled, full bool) (err error) {
	at, auth, last := l.at, l.auth, l.newest()
	refused := last != nil && last.encrypted() && len(l.recipients) == 0 && !l.plaintext
	for range 50 {
		var m *Manifest
		switch m, err = l.attempt(l.ctx, l.cluster, scheduled, full); {
		case errors.Is(err, errStore), isDamaged(err):
			l.count["failed backups"]++
		case refused && errors.Is(err, ErrPlaintext):
			l.count["plaintext refused"]++
			return nil
		case err != nil && last != nil && at < last.Revision: // rolled back, and not yet as far as before
			return nil
		case err != nil:
			return err
		case refused:
			return errors.New("a plaintext backup was added to an encrypted location")
		case full && (m.Base != 0 || last != nil && m.Token == last.Token):
			return errors.New("no full backup was made")
		case !scheduled && m.Revision < at:
			return fmt.Errorf("a backup of revision %d was requested at %d", m.Revision, at)
		default:
			l.count["backups"]++
			return l.checkLatest(m, auth)
		}
	}
	return fmt.Errorf("no backup in 50 attempts: %w", err)
}

// checkLatest restores a new backup with only one of its keys.
func (l *lifecycle) checkLatest(m *Manifest, leastAuth uint64) error {
	a := New(l.store)
	if len(l.recipients) > 0 {
		a = New(l.store, l.recipients[l.dice.IntN(len(l.recipients))])
		if slices.ContainsFunc(m.files(), func(f file) bool { return !encrypted(f.name) }) {
			return errors.New("an encrypted backup has a plaintext file")
		}
	}
	p, err := a.Point(l.ctx, ids.UserSpace, 0)
	if err != nil {
		return err
	}
	auth, err1 := a.AuthAt(l.ctx, p)
	settings, _, err2 := a.SettingsAt(l.ctx, p)
	if err := errors.Join(err1, err2, l.restores(l.ctx, a, p, ids.UserSpace)); err != nil {
		return err
	}
	if p.Revision != m.Revision || auth.Revision < leastAuth || !reflect.DeepEqual(auth, usersAt(auth.Revision)) ||
		!reflect.DeepEqual(settings, quotaAt(l.quota)) {
		return fmt.Errorf("revision %d restores as %d, with users %v and settings %q",
			m.Revision, p.Revision, auth, settings)
	}
	return nil
}

func (l *lifecycle) interrupted() error {
	l.calm = false // so that time passes
	ctx, cancel := context.WithTimeout(l.ctx, time.Duration(l.dice.IntN(40))*time.Second)
	defer cancel()
	_, _ = l.attempt(ctx, l.cluster, true, l.dice.IntN(4) == 0)
	return nil
}

func (l *lifecycle) edit() error {
	from := l.dice.IntN(3)
	l.recipients = l.keys[from : from+l.dice.IntN(3-from)]
	l.plaintext, l.keep = l.dice.IntN(2) == 0, time.Duration(1+l.dice.IntN(72))*time.Hour
	return nil
}

// prune checks that no point in time within the retention changes.
func (l *lifecycle) prune() error {
	time.Sleep(time.Duration(l.dice.IntN(60)) * time.Hour)
	before := map[time.Time]*Point{}
	for _, ago := range []time.Duration{l.keep, time.Duration(l.dice.Int64N(int64(l.keep))), 0} {
		t := time.Now().Add(-ago)
		if p, err := l.reader.PointAt(l.ctx, ids.UserSpace, t); err == nil && l.checkPoint(p) == nil {
			before[t] = p
		}
	}
	l.store.faults = true
	pruned, err := l.a.Prune(l.ctx, l.keep, false)
	l.store.faults = false
	if err != nil && !errors.Is(err, errStore) {
		return err
	}
	l.count["pruned"] += len(pruned.Backups)
	for t, old := range before {
		p, err := l.reader.PointAt(l.ctx, ids.UserSpace, t)
		if err == nil {
			err = l.checkPoint(p)
		}
		if err == nil && (p.Revision != old.Revision || !p.StateTime.Equal(old.StateTime)) {
			err = fmt.Errorf("it was revision %d, and is %d", old.Revision, p.Revision)
		}
		if err != nil {
			return fmt.Errorf("%v ago, with a retention of %v: %w", time.Since(t), l.keep, err)
		}
	}
	return nil
}

func (l *lifecycle) compact() error {
	l.floor = l.at
	for range 2 * len(l.parts) {
		l.collectLocked()
	}
	return nil
}

// restart loses what is in memory. After a long downtime the holds have expired, too.
func (l *lifecycle) restart() error {
	l.a, l.moments = New(l.store), nil
	if l.dice.IntN(2) == 0 {
		clear(l.holds)
	}
	l.saved = l.copy(l.dice.Uint64())
	return nil
}

func (l *lifecycle) rollback() error {
	if l.saved != nil {
		l.count["rollbacks"]++
		l.cluster, l.saved = l.saved, nil
		l.eras = append(l.eras, era{time.Now(), l.cluster})
		l.write(l.dice.IntN(12))
	}
	return nil
}

// twin starts another cluster with the same ID, rebuilt or restored from the last backup, and has it back up
// to the same location.
func (l *lifecycle) twin() error {
	if l.newest() == nil {
		return nil
	}
	twin := newCluster(l.dice.Uint64(), l.a)
	twin.at = l.at
	if p, err := l.reader.Point(l.ctx, ids.UserSpace, 0); err == nil && l.dice.IntN(2) == 0 {
		h, err := l.reader.Restore(l.ctx, p, ids.Revision(l.dice.IntN(2)*BumpDefault), usersAt(0))
		if err == nil {
			twin.at = h.Header().Revision
			if last := h.Header().JumpPast; last > 0 {
				twin.at = last + BumpDefault
			}
			l.count["restored twins"]++
		} else if !l.lost {
			return err
		}
	}
	twin.write(l.dice.IntN(3))
	if _, err := l.attempt(l.ctx, twin, false, l.dice.IntN(2) == 0); !isNotOurs(err) && !errors.Is(err, errStore) {
		return fmt.Errorf("the backup of another cluster: %v", err)
	}
	return nil
}

// lose deletes a data file of a random backup.
func (l *lifecycle) lose() error {
	refs, err := l.reader.Backups(l.ctx)
	if err != nil || len(refs) == 0 || l.dice.IntN(2) == 0 {
		return err
	}
	m, err := l.reader.Manifest(l.ctx, refs[l.dice.IntN(len(refs))])
	if err != nil || len(m.files()) == 0 {
		return err
	}
	l.lost = true
	l.count["lost files"]++
	return l.store.Delete(l.ctx, m.files()[l.dice.IntN(len(m.files()))].name)
}

// checkPoint compares a point with the cluster that ran at its time.
func (l *lifecycle) checkPoint(p *Point) error {
	c := l.eras[0]
	for _, e := range l.eras {
		if !e.since.After(p.Time) {
			c = e
		}
	}
	auth, err := l.reader.AuthAt(l.ctx, p)
	if err == nil && !reflect.DeepEqual(auth, usersAt(auth.Revision)) {
		err = wrongData{fmt.Errorf("users %v", auth)}
	}
	return errors.Join(err, c.restores(l.ctx, l.reader, p, ids.UserSpace))
}

// checkPoints restores each backup and each point in time that a manifest records.
func (l *lifecycle) checkPoints() error {
	v, err := l.reader.Verify(l.ctx, nil)
	if err != nil || len(v.Problems) > 0 && !l.lost {
		return fmt.Errorf("verify: %v, %v", v.Problems, err)
	}
	refs, err := l.reader.Backups(l.ctx)
	if err != nil {
		return err
	}
	var times []time.Time
	for _, r := range refs {
		m, err := l.reader.Manifest(l.ctx, r)
		if err != nil {
			return err
		}
		times = append(times, m.Time)
		for _, at := range m.Moments {
			times = append(times, at.Time)
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	for _, t := range slices.CompactFunc(times, time.Time.Equal) {
		p, err := l.reader.PointAt(l.ctx, ids.UserSpace, t)
		if err == nil && p.Time.After(t) {
			err = fmt.Errorf("it restores the later time %v", p.Time)
		}
		if err == nil {
			err = l.checkPoint(p)
		}
		if err == nil {
			l.count["points restored"]++
		} else if len(v.Problems) == 0 || !isDamaged(err) || errors.As(err, &wrongData{}) {
			return fmt.Errorf("at %v: %w", t, err)
		}
	}
	return nil
}
