package archive

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
)

var (
	seedFlag  = flag.Uint64("archive.seed", 0, "the first seed of the model (default: derived from TEST_FIRST_SEED)")
	seedsFlag = flag.Int("archive.seeds", 40, "how many seeds the model tries")
)

// coverage counts what came up in the model, over all seeds.
type coverage struct{ backups, increments, whole, reads, refusals, damaged, resumed int }

// TestModel makes backups of a cluster in which anything happens, by one node or by two at once, some of
// which die. A restore to any revision then gives what the cluster had, or an error. The same seed mostly,
// but not always, gives the same schedule, because goroutines take turns.
//
//longtest:long -archive.seeds=15
//longtest:search
func TestModel(t *testing.T) {
	first := firstSeed(t)
	var c coverage
	for i := range longtest.Pick(6, *seedsFlag) {
		seed := first + uint64(i)
		synctest.Test(t, func(t *testing.T) {
			if err := model(t.Context(), seed, &c); err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
		})
		if t.Failed() {
			return
		}
	}
	t.Logf("from seed %d on: %+v", first, c)
	if *seedsFlag < 200 {
		return // rare things may not come up
	}
	if c.increments == 0 || c.whole == 0 || c.refusals == 0 || c.damaged == 0 || c.resumed == 0 {
		t.Errorf("%+v: not everything came up, so little is shown", c)
	}
}

// trial is one run of the model.
type trial struct {
	*world
	witness witness
	s       *memory
	c       *coverage
	// disturbed says that the history behind the last backup may be gone: the hold ended, or two nodes made
	// backups at once.
	disturbed bool
	last      ids.Revision // of the last backup
}

const nextHold = 7

func model(ctx context.Context, seed uint64, c *coverage) error {
	w := newWorld(seed)
	s := newMemory(rand.New(rand.NewPCG(seed, 1)))
	w.a = New(s)
	m := &trial{world: w, s: s, c: c}
	for range 4 + w.rng.IntN(8) {
		w.enter()
		w.happenLocked()
		k := w.rng.IntN(12)
		w.mu.Unlock()
		if err := m.step(ctx, k); err != nil {
			return err
		}
	}
	s.faults = false
	c.damaged += s.damaged
	if s.replaced > 0 {
		return fmt.Errorf("%d pieces were overwritten", s.replaced)
	}
	if err := m.checkAll(ctx, true); err != nil {
		return err
	}
	if err := m.checkUsers(ctx); err != nil {
		return err
	}
	if err := m.lose(ctx); err != nil {
		return err
	}
	return m.checkAll(ctx, false)
}

// lose removes some pieces and manifests, and some pieces from manifests.
func (m *trial) lose(ctx context.Context) error {
	return m.s.List(ctx, "", func(o store.Object) error {
		switch k := m.rng.IntN(12); {
		case o.Name == ownerName:
		case k == 0:
			return m.s.Delete(ctx, o.Name)
		case k < 3 && strings.HasPrefix(o.Name, manifestsDir):
			var list Manifest
			if err := m.a.getJSON(ctx, o.Name, &list); err != nil {
				return err
			}
			i := m.rng.IntN(len(list.Pieces))
			list.Pieces = slices.Delete(list.Pieces, i, i+1)
			return m.a.putJSON(ctx, o.Name, &list) // with a valid checksum, as if a writer had a bug
		}
		return nil
	})
}

func (m *trial) step(ctx context.Context, k int) error {
	switch {
	case k == 0: // the hold was not renewed
		m.disturbed = true
		return m.EndHold(ctx, nextHold)
	case k == 1:
		time.Sleep(time.Duration(m.rng.IntN(50)) * time.Hour)
		_, err := m.a.Prune(ctx, 24*time.Hour, false)
		return unless(err, errStore)
	case k < 4: // two nodes believe that it is their turn
		m.disturbed = true
		var errs [2]error
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() { errs[i] = m.backup(ctx, 1, k == 3 && i == 0, false) })
		}
		wg.Wait()
		return errors.Join(errs[:]...)
	case k == 11 && m.s.Has(ownerName):
		// The cluster was restored elsewhere, with the schedule of its backups.
		restored := newWorld(m.rng.Uint64())
		restored.a, restored.at = m.a, m.at+1000
		other := &trial{world: restored, s: m.s, c: m.c}
		notOurs := (*NotOursError)(nil)
		if err := other.backup(ctx, 2, false, false); !errors.As(err, &notOurs) {
			return err
		}
		return nil
	case k == 4 || k == 10: // the node dies amid its work
		m.disturbed = true
		dying, cancel := context.WithTimeout(ctx, time.Duration(m.rng.IntN(60))*time.Second)
		defer cancel()
		return unless(m.backup(dying, 1, false, false), context.DeadlineExceeded)
	}
	alone := !m.disturbed
	m.disturbed = false
	return m.backup(ctx, 1, k == 5, alone)
}

func unless(err error, expected ...error) error {
	for _, e := range expected {
		if errors.Is(err, e) {
			return nil
		}
	}
	return err
}

// backup makes a backup, with as many tries as it takes. alone says that history was held since the last one.
func (m *trial) backup(ctx context.Context, cluster uint64, full, alone bool) error {
	o := withDefaults(Options{
		Cluster: m, Nodes: m, ClusterID: cluster, Full: full, Hold: nextHold, HoldFor: time.Hour,
		Logger: zap.NewNop(), Scheduled: !m.calm,
		Leases: func(context.Context) ([]Lease, error) { return nil, nil },
		Auth:   m.users, Witness: &m.witness,
	})
	var err error
	for range 200 {
		var last *Manifest
		first := true
		o.Progress = func(p Progress) {
			if first && p.Done > 0 {
				m.mu.Lock()
				m.c.resumed++
				m.mu.Unlock()
			}
			first = false
		}
		if last, err = m.a.Run(ctx, o); err == nil {
			return m.count(last, alone)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		damaged, refused := (*DamagedError)(nil), (*RefusedError)(nil)
		switch {
		case errors.As(err, &damaged):
		case errors.As(err, &refused) && !alone: // another node has finished this backup and ended its hold
		case unless(err, errStore, errNode, ErrOvertaken) != nil:
			return err
		}
	}
	return fmt.Errorf("no backup in 200 tries: %w", err)
}

// count counts a backup. If its history was held, no piece of an increment is full, and a full backup has all
// revisions since the last one.
func (m *trial) count(last *Manifest, held bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.c.backups++
	if last.Revision == m.last {
		return nil // it was there before
	}
	before := m.last
	m.last = last.Revision
	if last.Base > 0 {
		m.c.increments++
	}
	for _, p := range last.Pieces {
		switch {
		case p.From > 0:
		case last.Base > 0 && held:
			return fmt.Errorf("the history between %d and %d was held, and is gone", last.Base, last.Revision)
		case last.Base > 0:
			m.c.whole++
		case held && before > 0 && p.Floor > before:
			return fmt.Errorf("the history between %d and %d was held, and a full backup begins at %d",
				before, last.Revision, p.Floor)
		}
	}
	return nil
}

// checkAll restores the cluster to each revision. If nothing was lost, every backup has to be good.
func (m *trial) checkAll(ctx context.Context, whole bool) error {
	refs, err := m.a.Backups(ctx)
	if err != nil {
		return err
	}
	for at := ids.Revision(1); at <= m.at; at++ {
		backup := slices.ContainsFunc(refs, func(r Ref) bool { return r.Revision == at })
		if must := whole && backup; !must && m.rng.IntN(8) > 0 {
			continue
		}
		p, err := m.a.Point(ctx, ids.UserSpace, at)
		if err == nil {
			err = m.compare(ctx, p)
		}
		m.c.reads++
		gone, damaged := (*GoneError)(nil), (*DamagedError)(nil)
		switch {
		case err == nil:
		case whole && backup, !errors.As(err, &gone) && (whole || !errors.As(err, &damaged)):
			return fmt.Errorf("revision %d: %w", at, err)
		default:
			m.c.refusals++
		}
	}
	return nil
}

// checkUsers reads the users of each backup, makes one more backup, and wants the current users from it.
func (m *trial) checkUsers(ctx context.Context) error {
	check := func(at ids.Revision) (etcdfile.Auth, error) {
		got, err := m.a.Auth(ctx, at)
		if want := usersAt(got.Revision); err != nil || !reflect.DeepEqual(got, want) {
			return got, fmt.Errorf("at revision %d there are users %+v: %w", at, got, err)
		}
		return got, nil
	}
	refs, err := m.a.Backups(ctx)
	if err != nil {
		return err
	}
	for _, r := range refs {
		if _, err := check(r.Revision); err != nil {
			return err
		}
	}
	m.calm = true
	defer func() { m.calm = false }()
	if err := m.backup(ctx, 1, false, false); err != nil {
		return err
	}
	got, err := check(m.at)
	if err == nil && got.Revision != m.auth {
		err = fmt.Errorf("the last backup has users of revision %d, not %d", got.Revision, m.auth)
	}
	return err
}

// compare compares the history at a point with what was written.
func (m *trial) compare(ctx context.Context, p *Point) error {
	for _, floor := range []ids.Revision{p.Floor, p.Revision} {
		want := history(m.all, ids.UserSpace, floor, p.Revision, true)
		var got []*kvevent.Event
		err := m.a.History(ctx, p, ids.UserSpace, floor, func(ev *kvevent.Event) bool {
			got = append(got, ev)
			return true
		})
		if err != nil {
			return err
		}
		if text(got) != text(want) {
			return fmt.Errorf("the history above %d is\n%s\nand was\n%s", floor, text(got), text(want))
		}
	}
	return nil
}

func text(events []*kvevent.Event) string {
	var b strings.Builder
	for _, ev := range events {
		fmt.Fprintf(&b, " %s@%d.%d=%s", ids.EtcdKey(ev.Key), ev.Rev, ev.Op, ev.Value)
	}
	return b.String()
}
