package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Options say how to make a backup. Cluster, Nodes, ClusterID, Leases and Logger are required.
type Options struct {
	Cluster    Cluster
	Nodes      Nodes
	ClusterID  uint64
	Location   string   // the archive's location, by which other nodes open it
	Recipients []string // public keys of age; empty: the pieces are not encrypted
	Full       bool     // begin a new chain
	// AllowPlaintext permits a backup without Recipients although the newest backup is encrypted.
	AllowPlaintext bool
	// Supersede permits a forced cluster to take over a location from its predecessor; see forced.go.
	Supersede bool
	// MaySeal reports whether all nodes can read sealed manifests. It is required with Recipients.
	MaySeal func(ctx context.Context) (bool, error)
	// Scheduled permits finishing an interrupted backup whose revision is older than the call. The caller
	// must then go by Manifest.Time to decide when the next backup is due.
	Scheduled bool
	// HasSchedule says that the location has a schedule, even if this backup was requested.
	HasSchedule bool
	// Leases returns the leases with their granted times to live.
	Leases func(ctx context.Context) ([]Lease, error)
	// LeasesIn is Leases for the records in a part of ids.LeaseSpan. With it, an incomplete backup lists the
	// leases of the available ranges.
	LeasesIn func(ctx context.Context, span ids.Span) ([]Lease, error)
	// RevokedLeases returns the leases that have ended recently.
	RevokedLeases func(ctx context.Context) ([]backup.RevokedLease, error)
	// Auth returns the users and roles; see backup.Config.
	Auth func(ctx context.Context) (etcdfile.Auth, error)
	// Settings returns the cluster's settings that a backup saves.
	Settings func(ctx context.Context) (map[string][]byte, error)
	// Witness ties the backups to the cluster's history.
	Witness Witness
	// Moments returns the known revisions after the given one, with their times. It may be nil.
	Moments func(after ids.Revision) []Moment
	// Hold is the id of the hold that keeps history until the next backup, and HoldFor is how long it lasts
	// without a renewal. 0: nothing is held, and the next backup is larger if the cluster is compacted.
	Hold    uint64
	HoldFor time.Duration
	// Wall dates the backup. nil: the machine's clock.
	Wall *walltime.Clock
	// Progress is called from one goroutine at a time.
	Progress func(Progress)
	Logger   *zap.Logger

	tenantDeleted ids.Revision // set by prepare, and updated by Run
}

// ErrPlaintext is the error of Run for an unencrypted backup to an encrypted location.
var ErrPlaintext = errors.New("the backups at this location are encrypted, and no recipient was given: " +
	"add --recipient, or --no-encryption to store unencrypted backups here")

// Progress says how far a backup is.
type Progress struct {
	Revision, Base ids.Revision
	Done, Total    int // numbers of pieces; Total grows when a large range is divided
	Bytes          int64
}

const (
	// runHoldTTL is how long the history of a backup stays held after its node has died. Another node can resume the
	// backup within that time.
	runHoldTTL     = 5 * time.Minute
	runHoldRenewal = time.Minute
	// runMax is how long a backup may take.
	runMax = 24 * time.Hour
	// noteEvery is how often the list of completed pieces is saved in the archive.
	noteEvery = 10 * time.Second
)

// run is a backup that is being made. Its exported fields are kept in the archive, so that another node can
// go on with it.
type run struct {
	a    *Archive
	o    *Options
	at   *position
	name string // the file in unfinished/ that stores this struct; empty if no key has changed
	// prior are the leases before the revision was chosen. A resumed backup has none.
	prior    []Lease
	hasPrior bool

	Cluster        string
	Revision, Base ids.Revision
	Floor          ids.Revision // compaction floor of the pieces that have the whole history; at least 1
	Time           time.Time    // when Revision was current
	Hold           uint64
	Held           ids.Revision // the revision from which Hold protects history
	Pieces         []Piece
	SealedPieces   []byte `json:",omitempty"` // replaces Pieces in the archive; see seal.go

	Seq                    int // these are as in Manifest
	History, Token, Parent string
	Recipients             []string
}

// Run makes a backup and returns its manifest. It has everything that was written before the call, unless
// o.Scheduled is set. If nothing has changed since the last backup, that is the result.
//
// The backup is an increment only if the last one is proven to be of the cluster's history, has the same
// recipients, and passes a check of its chain. Otherwise it is full. So is the first scheduled backup on a chain
// whose order is unchecked. An increment precedes a requested full backup that would lose a schedule's points in time; see deleted.go.
//
// After an error, a call on any node resumes where this one was, within a few minutes.
func (a *Archive) Run(ctx context.Context, o Options) (*Manifest, error) {
	ctx, cancel := context.WithTimeout(ctx, runMax)
	defer cancel()
	if err := o.prepare(ctx); err != nil {
		return nil, err
	}
	// Once the deletion stays the same, at most two increments follow: an interrupted one, and one that reaches it.
	for increments := 0; ; increments++ {
		m, err := a.runOnce(ctx, &o)
		if err != nil || !o.Full || m.Base == 0 {
			return m, err
		}
		if increments < catchUpsMax {
			if o.tenantDeleted, err = lastDeletion(ctx, &o); err != nil {
				return nil, err
			}
		}
	}
}

// runOnce makes one backup.
func (a *Archive) runOnce(ctx context.Context, o *Options) (*Manifest, error) {
	at, err := a.locate(ctx, o)
	if err != nil {
		return nil, err
	}
	var held ids.Revision
	if o.HoldFor > 0 {
		// A new hold starts at the compaction floor. It has to exist before the backup's revision is chosen, so that it
		// can be raised to that revision afterwards.
		if held, err = o.Cluster.PutHold(ctx, o.Hold, o.HoldFor, holdNextNote); err != nil {
			return nil, fmt.Errorf("failed to hold history: %w", err)
		}
	}
	r, err := a.begin(ctx, o, at, held)
	if err != nil {
		return nil, err
	}
	if r.Revision == r.Base {
		defer r.release(ctx)
		return r.saveState(ctx)
	}
	stop := r.renewHold(ctx)
	defer stop()
	if err := r.collect(ctx); err != nil {
		if refused := (*RefusedError)(nil); errors.As(err, &refused) {
			err = errors.Join(err, a.store.Delete(ctx, r.name)) // the next attempt starts from scratch
		}
		return nil, err
	}
	m, err := r.manifest(ctx)
	if err == nil {
		m, err = r.commit(ctx, m)
	}
	if err != nil {
		return nil, err
	}
	stop()
	return m, r.end(ctx, m)
}

// prepare validates, normalizes and completes the options.
func (o *Options) prepare(ctx context.Context) (err error) {
	if _, err := ParseRecipients(o.Recipients); err != nil {
		return err
	}
	o.Recipients = recipientSet(o.Recipients)
	o.tenantDeleted, err = lastDeletion(ctx, o)
	return err
}

// recipientSet returns keys in the form in which manifests have them.
func recipientSet(keys []string) (out []string) {
	for line := range strings.Lines(strings.Join(keys, "\n")) {
		if key := strings.TrimSpace(line); key != "" && !strings.HasPrefix(key, "#") {
			out = append(out, key)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

const holdNote = "a backup"

// note saves the backup's progress in the archive, so that it can be resumed.
func (r *run) note(ctx context.Context) (err error) {
	stored := *r
	if r.seals() {
		stored.Pieces = nil
		if stored.SealedPieces, err = encryptJSON(r.at.evidence.secret.key(r.Token), r.Pieces); err != nil {
			return err
		}
	}
	return r.a.putJSON(ctx, r.name, &stored)
}

// load reads what note has saved.
func (r *run) load(ctx context.Context) error {
	if err := r.a.getJSON(ctx, r.name, r); err != nil || r.SealedPieces == nil {
		return err
	}
	return decryptJSON(r.at.evidence.secret.key(r.Token), r.SealedPieces, &r.Pieces)
}

// renewHold keeps renewing the backup's hold on history until stop is called. stop may be called twice.
func (r *run) renewHold(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for clock.Sleep(ctx, runHoldRenewal) {
			once, cancel := context.WithTimeout(ctx, runHoldRenewal)
			err := tasks.Protect(func() error {
				_, err := r.o.Cluster.PutHold(once, r.Hold, runHoldTTL, holdNote)
				return err
			})
			if cancel(); err != nil && ctx.Err() == nil {
				r.o.Logger.Warn("failed to renew the history hold of a backup", zap.Error(err))
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// saveState makes the backup of a cluster in which no key has changed. It adds a backup without pieces if
// users or settings have changed, and returns the last backup otherwise.
func (r *run) saveState(ctx context.Context) (*Manifest, error) {
	r.Pieces = []Piece{{Start: ids.UserSpace.Start, End: ids.UserSpace.End, From: r.Base}}
	m, err := r.manifest(ctx)
	if err != nil {
		return nil, err
	}
	if base := r.at.base; m.Users == base.Users && m.Settings == base.Settings {
		return base, r.a.setLatest(ctx, base)
	}
	if err := r.record(ctx); err != nil {
		return nil, err
	}
	return r.commit(ctx, m)
}

// manifest saves the users and settings, and returns the manifest.
func (r *run) manifest(ctx context.Context) (*Manifest, error) {
	m := &Manifest{
		Format: format, Cluster: r.Cluster, Revision: r.Revision, Base: r.Base, Time: r.Time,
		Pieces: compact(r.Pieces), Seq: r.Seq, History: r.History, Origin: r.at.evidence.origin(),
		Token: r.Token, Parent: r.Parent, Recipients: r.Recipients, Order: orderOf(r.Pieces, r.at.base),
		LastWrite: r.lastWrite(), TenantDeleted: r.o.tenantDeleted,
	}
	// A lease that is granted later than this has no key at the revision.
	err := r.listLeases(ctx, m)
	if err != nil {
		return nil, err
	}
	if m.RevokedLeases, err = r.listRevoked(ctx); err != nil {
		return nil, err
	}
	if m.Users, err = r.saveUsers(ctx, m); err != nil {
		return nil, err
	}
	if m.Settings, err = r.saveSettings(ctx, m); err != nil {
		return nil, err
	}
	if r.o.Moments != nil {
		// Record the times of all revisions since the base. But if a piece does not build on the base, it lacks the
		// revisions below the compaction floor, so those cannot be restored.
		after := r.Base
		if slices.ContainsFunc(m.Pieces, func(p Piece) bool { return p.From == 0 }) {
			after = max(after, r.Floor-1)
		}
		for _, at := range r.o.Moments(after) {
			if at.Revision <= r.Revision && at.Time.Before(r.Time) {
				m.Moments = append(m.Moments, at)
			}
		}
	}
	if err := m.check(); err != nil {
		return nil, fmt.Errorf("inconsistent backup pieces: %w", err)
	}
	return m, nil
}

// commit writes the manifest, which makes the backup visible, and reads it back.
func (r *run) commit(ctx context.Context, m *Manifest) (*Manifest, error) {
	if err := r.a.present(ctx, m.files()); err != nil {
		if isDamaged(err) && r.name != "" {
			err = errors.Join(err, r.a.store.Delete(ctx, r.name)) // the next attempt starts from scratch
		}
		return nil, err
	}
	name := m.ref().name(manifestsDir)
	data, err := r.encode(name, m)
	if err != nil {
		return nil, err
	}
	// If the manifest exists, another node wrote it, or an earlier call whose response was lost.
	if err := r.a.store.PutIfAbsent(ctx, name, data); err != nil && !errors.Is(err, store.ErrExists) {
		return nil, err
	}
	if m, err = r.a.Manifest(ctx, m.ref()); err != nil {
		return nil, err
	}
	if m.Token != r.Token {
		r.release(ctx)
		return nil, ErrOvertaken // its recipients, users or history may differ
	}
	m.unsealAsWriter(r.at.evidence.secret)
	return m, r.a.setLatest(ctx, m)
}

// encode returns the content of a manifest's file.
func (r *run) encode(name string, m *Manifest) (_ []byte, err error) {
	if r.seals() {
		if m, err = m.sealed(r.at.evidence.secret.key(r.Token)); err != nil {
			return nil, err
		}
	}
	return marshal(name, m)
}

// end releases the history that only this backup needed.
func (r *run) end(ctx context.Context, m *Manifest) error {
	if r.o.HoldFor > 0 {
		// The next increment begins here.
		if err := r.o.Cluster.MoveHold(ctx, r.o.Hold, m.Revision, r.o.HoldFor, holdNextNote); err != nil {
			return err
		}
	}
	r.release(ctx)
	if err := r.a.store.Delete(ctx, r.name); err != nil {
		r.o.Logger.Info("failed to remove the progress record of a backup; it will be removed later", zap.Error(err))
	}
	return nil
}

// release ends the hold of this backup.
func (r *run) release(ctx context.Context) {
	if err := r.o.Cluster.EndHold(ctx, r.Hold); err != nil {
		r.o.Logger.Info("failed to release the history hold of a backup; it will expire automatically", zap.Error(err))
	}
}

const holdNextNote = "the next backup"
