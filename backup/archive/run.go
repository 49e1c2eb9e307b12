package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Options say how to make a backup. Cluster, Nodes, ClusterID, Leases and Logger are required.
type Options struct {
	Cluster    Cluster
	Nodes      Nodes
	ClusterID  uint64
	Location   string   // of the archive, for the nodes
	Recipients []string // public keys of age; empty: the pieces are not encrypted
	Full       bool     // begin a new chain
	// AllowPlaintext permits a backup without Recipients although the newest backup is encrypted.
	AllowPlaintext bool
	// Scheduled permits finishing an interrupted backup whose revision is older than the call. The caller
	// must then go by Manifest.Time to decide when the next backup is due.
	Scheduled bool
	// Leases returns the leases with their granted times to live.
	Leases func(ctx context.Context) ([]Lease, error)
	// Auth returns the users and roles; see backup.Config. nil: there are none.
	Auth func(ctx context.Context) (etcdfile.Auth, error)
	// Moments returns what is known of the revisions behind the first one. nil: nothing.
	Moments func(after ids.Revision) []Moment
	// Hold is the id of the hold that keeps history until the next backup, and HoldFor is how long it lasts
	// without a renewal. 0: nothing is held, and the next backup is larger if the cluster is compacted.
	Hold    uint64
	HoldFor time.Duration
	// Progress may be nil. It is called from one goroutine at a time.
	Progress func(Progress)
	Logger   *zap.Logger
}

// ErrPlaintext is the error of Run for an unencrypted backup to an encrypted location.
var ErrPlaintext = errors.New("the backups at this location are encrypted, and no recipient was given: " +
	"add --recipient, or --no-encryption to store unencrypted backups here")

// Progress says how far a backup is.
type Progress struct {
	Revision, Base ids.Revision
	Done, Total    int // ranges
	Bytes          int64
}

const (
	// runHoldTTL is how long the history of a backup is held after its node died. Another node goes on with
	// the backup, if it begins before that.
	runHoldTTL     = 5 * time.Minute
	runHoldRenewal = time.Minute
	// runMax is how long a backup may take.
	runMax = 24 * time.Hour
	// noteEvery is how often the pieces so far are written down.
	noteEvery = 10 * time.Second
)

// run is a backup that is being made. Its exported fields are kept in the archive, so that another node can
// go on with it.
type run struct {
	a    *Archive
	o    *Options
	name string    // of this object
	base *Manifest // nil: the backup is full

	Cluster        string
	Revision, Base ids.Revision
	Floor          ids.Revision // of pieces with the whole history, at least 1
	Time           time.Time    // when Revision was current
	Hold           uint64
	Held           ids.Revision // what the hold keeps
	Pieces         []Piece
}

// Run makes a backup and returns its manifest. If nothing has changed since the last one, that is the result.
//
// After an error, a call on any node goes on where this one was, within a few minutes.
func (a *Archive) Run(ctx context.Context, o Options) (*Manifest, error) {
	ctx, cancel := context.WithTimeout(ctx, runMax)
	defer cancel()
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	if _, err := ParseRecipients(o.Recipients); err != nil {
		return nil, err
	}
	if err := a.claim(ctx, ClusterName(o.ClusterID)); err != nil {
		return nil, err
	}
	refs, err := a.Backups(ctx)
	if err != nil {
		return nil, err
	}
	var held ids.Revision
	if o.HoldFor > 0 {
		// A new hold begins at the compaction floor. So it has to be there before the revision, to be moved
		// up to that later.
		if held, err = o.Cluster.PutHold(ctx, o.Hold, o.HoldFor, holdNextNote); err != nil {
			return nil, fmt.Errorf("history cannot be held: %w", err)
		}
	}
	r, last, err := a.begin(ctx, &o, refs, held)
	if r == nil || err != nil {
		return last, err
	}
	stop := r.renewHold(ctx)
	defer stop()
	if err := r.collect(ctx); err != nil {
		if refused := (*RefusedError)(nil); errors.As(err, &refused) {
			err = errors.Join(err, a.store.Delete(ctx, r.name)) // the next try begins anew
		}
		return nil, err
	}
	m, err := r.finish(ctx)
	if err != nil {
		return nil, err
	}
	stop()
	return m, r.end(ctx, m)
}

// begin goes on with an unfinished backup, or begins one. If there is nothing to do, r is nil. held is what
// the next backup will find.
func (a *Archive) begin(
	ctx context.Context, o *Options, refs []Ref, held ids.Revision,
) (r *run, last *Manifest, err error) {
	var newest ids.Revision
	if len(refs) > 0 {
		newest = refs[len(refs)-1].Revision
		if last, err = a.lastWhole(ctx, refs); err != nil {
			if damaged := (*DamagedError)(nil); !errors.As(err, &damaged) {
				return nil, nil, err
			}
			o.Logger.Warn("the last backup is damaged, so the next one is full", zap.Error(err))
		}
	}
	base := last
	if o.Full {
		base = nil
	}
	if r, err := a.resume(ctx, o, max(newest+1, held), base); r != nil || err != nil {
		return r, nil, err
	}
	r = &run{a: a, o: o, base: base, Cluster: ClusterName(o.ClusterID), Hold: rand.Uint64() | 1}
	if base != nil {
		r.Base = base.Revision
	}
	// What is compacted between these two calls is above the hold, or at most the floor that the second one
	// returns.
	if r.Held, err = o.Cluster.PutHold(ctx, r.Hold, runHoldTTL, holdNote); err != nil {
		return nil, nil, fmt.Errorf("history cannot be held: %w", err)
	}
	if r.Revision, r.Floor, err = o.Cluster.Confirm(ctx); err != nil {
		return nil, nil, err
	}
	r.Time = time.Now().UTC() // a restore to a moment has nothing that was written later
	if r.Base == 0 && held > 0 {
		// History since the last backup is held, even if it is compacted. Without it, the moments between
		// that backup and the compaction floor would be lost.
		r.Floor = min(r.Floor, held)
	}
	r.Floor = max(r.Floor, 1) // no version has revision 1, which is that of an empty store
	switch {
	case r.Revision < newest:
		return nil, nil, fmt.Errorf("there is a backup of revision %d, and the cluster is at %d: "+
			"its data must be older; use another directory or prefix", newest, r.Revision)
	case r.Revision == newest && last != nil && (!o.Full || last.Base == 0):
		last, err = a.renewUsers(ctx, o, last)
		return nil, last, errors.Join(err, o.Cluster.EndHold(ctx, r.Hold))
	}
	r.name = fmt.Sprintf("%s%014d-%d-%x.json", unfinishedDir, r.Revision, r.Base, r.Hold)
	return r, nil, r.note(ctx)
}

// lastWhole returns the last backup, if its chain is there.
func (a *Archive) lastWhole(ctx context.Context, refs []Ref) (*Manifest, error) {
	last := refs[len(refs)-1]
	for r := last; r.Base > 0; {
		base := baseOf(refs, r)
		if base.Revision == 0 {
			return nil, &DamagedError{Object: r.name(manifestsDir), Cause: errNoBase}
		}
		r = base
	}
	return a.Manifest(ctx, last)
}

const holdNote = "a backup"

// resume looks for a backup of at least a revision that another node began, and whose history is still held.
func (a *Archive) resume(
	ctx context.Context, o *Options, least ids.Revision, base *Manifest,
) (*run, error) {
	var names []string
	var from ids.Revision
	if base != nil {
		from = base.Revision
	}
	err := a.store.List(ctx, unfinishedDir, func(f store.Object) error {
		if r, _, ok := parseName(f.Name, unfinishedDir); ok && r.Base == from && r.Revision >= least {
			names = append(names, f.Name)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	for _, name := range slices.Backward(names) {
		r := &run{a: a, o: o, base: base, name: name}
		if err := a.getJSON(ctx, name, r); err != nil || time.Since(r.Time) > runMax {
			continue // it was finished meanwhile, or its pieces may be deleted
		}
		held, err := o.Cluster.PutHold(ctx, r.Hold, runHoldTTL, holdNote)
		if err != nil {
			return nil, fmt.Errorf("history cannot be held: %w", err)
		}
		if held == r.Held {
			o.Logger.Info("going on with a backup", zap.Int64("revision", int64(r.Revision)),
				zap.Int("pieces", len(r.Pieces)))
			return r, nil
		}
		if err := o.Cluster.EndHold(ctx, r.Hold); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// note writes down how far the backup is.
func (r *run) note(ctx context.Context) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return r.a.store.Put(ctx, r.name, bytes.NewReader(data))
}

// renewHold renews the hold until the returned function is called, perhaps twice.
func (r *run) renewHold(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for clock.Sleep(ctx, runHoldRenewal) {
			once, cancel := context.WithTimeout(ctx, runHoldRenewal)
			_, err := r.o.Cluster.PutHold(once, r.Hold, runHoldTTL, holdNote)
			if cancel(); err != nil && ctx.Err() == nil {
				r.o.Logger.Warn("the hold of a backup was not renewed", zap.Error(err))
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// finish writes the manifest. Only with it the pieces count.
func (r *run) finish(ctx context.Context) (*Manifest, error) {
	m := &Manifest{
		Format: format, Cluster: r.Cluster, Revision: r.Revision, Base: r.Base, Time: r.Time,
		Pieces: compact(r.Pieces),
	}
	// A lease that is granted later than this has no key at the revision.
	var err error
	if m.Leases, err = r.o.Leases(ctx); err != nil {
		return nil, err
	}
	if m.Users, err = r.a.saveUsers(ctx, r.o, m, r.base); err != nil {
		return nil, err
	}
	if r.o.Moments != nil {
		for _, at := range r.o.Moments(max(r.Base, r.Floor-1)) {
			if at.Revision < r.Revision {
				m.Moments = append(m.Moments, at)
			}
		}
	}
	if err := m.check(); err != nil {
		return nil, fmt.Errorf("the pieces do not fit together: %w", err)
	}
	if err := r.a.present(ctx, m); err != nil {
		if damaged := (*DamagedError)(nil); errors.As(err, &damaged) {
			err = errors.Join(err, r.a.store.Delete(ctx, r.name)) // the next try begins anew
		}
		return nil, err
	}
	data, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	err = r.a.store.PutIfAbsent(ctx, m.ref().name(manifestsDir), data)
	if errors.Is(err, store.ErrExists) {
		// It is of another node, or of a call whose answer was lost.
		if m, err = r.a.Manifest(ctx, m.ref()); err == nil {
			m, err = r.a.renewUsers(ctx, r.o, m)
		}
	}
	return m, err
}

// present checks that the store has all pieces of a manifest, with their sizes.
func (a *Archive) present(ctx context.Context, m *Manifest) error {
	missing := map[string]int64{}
	dirs := map[string]bool{}
	for i := range m.Pieces {
		if p := &m.Pieces[i]; p.Name != "" {
			missing[p.Name] = p.Size
			dirs[pieceDir(p.From, m.Revision)] = true
		}
	}
	if u := m.Users; u != nil {
		missing[u.Name] = u.Size
		dirs[path.Dir(u.Name)+"/"] = true
	}
	for dir := range dirs {
		err := a.store.List(ctx, dir, func(o store.Object) error {
			if size, ok := missing[o.Name]; ok && size == o.Size {
				delete(missing, o.Name)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for name := range missing {
		return &DamagedError{Object: name, Cause: errors.New("it is gone, or its size differs")}
	}
	return nil
}

// end lets the history go that only this backup needed.
func (r *run) end(ctx context.Context, m *Manifest) error {
	if r.o.HoldFor > 0 {
		// The next increment begins here.
		if err := r.o.Cluster.MoveHold(ctx, r.o.Hold, m.Revision, r.o.HoldFor, holdNextNote); err != nil {
			return err
		}
	}
	if err := r.o.Cluster.EndHold(ctx, r.Hold); err != nil {
		r.o.Logger.Info("the hold of a backup could not be ended, and ends by itself", zap.Error(err))
	}
	if err := r.a.store.Delete(ctx, r.name); err != nil {
		r.o.Logger.Info("a note of a backup was not removed, and goes later", zap.Error(err))
	}
	return nil
}

const holdNextNote = "the next backup"
