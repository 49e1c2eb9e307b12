package archive

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// position describes the existing backups that the next one follows.
type position struct {
	refs     []Ref
	evidence *evidence
	tip      *Manifest // the newest backup, if it is proven to be of this cluster's history
	base     *Manifest // tip, if the next backup may be an increment
}

// lookBack limits how many manifests are searched for one that identifies the cluster that made the backups.
const lookBack = 64

// newestManifests returns the newest readable manifest, and the newest that has a history ID. Either may be nil.
func (a *Archive) newestManifests(ctx context.Context, refs []Ref) (newest, signed *Manifest, _ error) {
	for i := len(refs) - 1; i >= max(len(refs)-lookBack, 0); i-- {
		m, err := a.Manifest(ctx, refs[i])
		if isDamaged(err) {
			continue
		} else if err != nil {
			return nil, nil, err
		}
		if newest == nil {
			newest = m
		}
		if !m.legacy() {
			return newest, m, nil
		}
	}
	return newest, nil, nil
}

// locate checks that the cluster may write to the archive, and decides whether the backup is full.
func (a *Archive) locate(ctx context.Context, o *Options) (p *position, err error) {
	p = &position{}
	if p.refs, err = a.Backups(ctx); err != nil {
		return nil, err
	}
	if p.evidence, err = readEvidence(ctx, o); err != nil {
		return nil, err
	}
	newest, signed, err := a.newestManifests(ctx, p.refs)
	if err != nil {
		return nil, err
	}
	cluster := ClusterName(o.ClusterID)
	before := &p.evidence.predecessor
	switch {
	case signed == nil:
	case signed.Cluster != cluster, p.evidence.foreign(signed):
		return nil, &NotOursError{Owner: signed.Cluster, Cluster: cluster}
	case before.outran(signed) && !o.Supersede:
		return nil, &NewerError{Revision: signed.Revision}
	case before.wrote(signed) && !o.Supersede:
		return nil, ErrInherited
	}
	if err := a.claim(ctx, cluster, newest); err != nil {
		return nil, err
	}
	if err := p.evidence.ensureSecret(ctx, o); err != nil {
		return nil, err
	}
	if len(p.refs) == 0 {
		return p, nil
	}
	if err := a.guardEncryption(ctx, o, p.refs, newest); err != nil {
		return nil, err
	}
	return p, a.chooseBase(ctx, o, p, newest)
}

// guardEncryption rejects an unencrypted backup to an encrypted location. newest is the newest manifest that
// can be read, or nil. For the backups after it, the names of the data files decide.
func (a *Archive) guardEncryption(ctx context.Context, o *Options, refs []Ref, newest *Manifest) error {
	if len(o.Recipients) > 0 || o.AllowPlaintext {
		return nil
	}
	var after ids.Revision
	if newest != nil {
		if newest.encrypted() {
			return ErrPlaintext
		}
		if compareRefs(newest.ref(), refs[len(refs)-1]) == 0 {
			return nil
		}
		after = newest.Revision
	}
	return a.store.List(ctx, dataDir, func(f store.Object) error {
		if encrypted(f.Name) && revisionOf(f.Name) >= after {
			return ErrPlaintext
		}
		return nil
	})
}

// chooseBase sets p.tip and p.base.
func (a *Archive) chooseBase(ctx context.Context, o *Options, p *position, newest *Manifest) error {
	if newest != nil && newest.Gaps != nil { // an incomplete backup is never a base
		if a.prefix == "" {
			return errIncompleteLocation
		}
		return nil
	}
	last := p.refs[len(p.refs)-1]
	full := func(reason string, fields ...zap.Field) error {
		o.Logger.Warn("the next backup is full: "+reason, fields...)
		return nil
	}
	switch {
	case newest == nil || compareRefs(newest.ref(), last) != 0:
		return full("the manifest of the previous backup is corrupt")
	case newest.legacy():
		return full("the previous backup was written by an earlier release")
	case p.evidence.predecessor.wrote(newest):
		return full("the cluster was forced from one member since the previous backup")
	case !p.evidence.has(newest.Token):
		return full("the cluster has no record of the previous backup, so its data may have been rolled back")
	}
	p.tip = newest
	if o.Full && !o.needsIncrement(newest) {
		return nil
	}
	if !slices.Equal(newest.Recipients, o.Recipients) {
		return full("the recipients have changed")
	}
	if o.Scheduled && newest.Order != orderChecked {
		return full("an earlier release wrote to the chain without checking the order of its versions")
	}
	limit := deepScrub
	if o.Scheduled {
		limit = quickScrub
	}
	culprit, err := a.scrub(ctx, p.refs, last, limit)
	if culprit != nil {
		a.markCorrupt(ctx, *culprit, err)
	}
	if isDamaged(err) {
		return full("the previous backup cannot be restored", zap.Error(err))
	}
	p.base = newest
	return err
}

// newest returns the revision of the last backup, or 0.
func (p *position) newest() ids.Revision {
	if len(p.refs) == 0 {
		return 0
	}
	return p.refs[len(p.refs)-1].Revision
}

// seq returns the sequence number that makes a new backup sort after all others of its revision.
func (p *position) seq(revision, base ids.Revision) int {
	if revision != p.newest() {
		return 0
	}
	last := p.refs[len(p.refs)-1]
	if base == 0 && last.Seq == 0 && last.Base > 0 {
		return 0 // the name without a number is unused, and earlier releases can read it
	}
	return last.Seq + 1
}

// newRun returns a backup without a revision yet.
func (a *Archive) newRun(o *Options, p *position) *run {
	r := &run{
		a: a, o: o, at: p, Cluster: ClusterName(o.ClusterID), Hold: rand.Uint64() | 1,
		Token: newToken(), History: newToken(), Recipients: o.Recipients,
	}
	if p.tip != nil {
		r.History = p.tip.History
	}
	if p.base != nil {
		r.Base, r.Parent = p.base.Revision, p.base.fingerprint()
	}
	return r
}

// begin resumes an interrupted backup, or begins one. held is the revision from which history is held for the next
// backup, or 0.
func (a *Archive) begin(ctx context.Context, o *Options, p *position, held ids.Revision) (*run, error) {
	r := a.newRun(o, p)
	if old, err := r.resume(ctx, max(p.newest(), held)); old != nil || err != nil {
		return old, err
	}
	r.listPriorLeases(ctx)
	// Hold the history first, and then choose the revision. Whatever is compacted between the two calls is either
	// protected by the hold, or at or below the floor that Confirm returns.
	var err error
	if r.Held, err = o.Cluster.PutHold(ctx, r.Hold, runHoldTTL, holdNote); err != nil {
		return nil, fmt.Errorf("failed to hold history: %w", err)
	}
	if r.Revision, r.Floor, err = o.Cluster.Confirm(ctx); err != nil {
		return nil, err
	}
	r.Time = o.Wall.Now().UTC() // taken after Confirm, so the backup has nothing written later than Time
	if r.Base == 0 && held > 0 {
		// History since the last backup is held, even if it is compacted. Without it, the points in time
		// between that backup and the compaction floor would be lost.
		r.Floor = min(r.Floor, held)
	}
	if r.Base == 0 {
		r.Floor = max(r.Floor, o.tenantDeleted)
	}
	r.Floor = max(r.Floor, 1) // no version has revision 1, which is that of an empty store
	r.Seq = p.seq(r.Revision, r.Base)
	if r.Revision < p.newest() {
		r.release(ctx)
		return nil, fmt.Errorf("a backup of revision %d exists, but the cluster is only at "+
			"revision %d, so its data is older; use another directory or prefix", p.newest(), r.Revision)
	}
	if r.Revision == r.Base {
		return r, nil // no key has changed, so there is nothing to resume later
	}
	if err := r.record(ctx); err != nil {
		return nil, err
	}
	r.name = fmt.Sprintf("%s%014d-%d-%x.json", unfinishedDir, r.Revision, r.Base, r.Hold)
	return r, r.note(ctx)
}

// record stores the backup's random token in the cluster, as evidence that both share a history; see Witness.
func (r *run) record(ctx context.Context) error {
	tip := ""
	if r.at.tip != nil {
		tip = r.at.tip.Token
	}
	return r.at.evidence.record(ctx, r.Token, tip)
}

// resume looks for an interrupted backup that can be finished instead of r. Its revision must be at least least, and
// its history must still be held.
func (r *run) resume(ctx context.Context, least ids.Revision) (*run, error) {
	var names []string
	err := r.a.store.List(ctx, unfinishedDir, func(f store.Object) error {
		if n, _, ok := parseName(f.Name, unfinishedDir); ok && n.Base == r.Base && n.Revision >= least {
			names = append(names, f.Name)
		}
		return nil
	})
	if err != nil || len(names) == 0 {
		return nil, err
	}
	if !r.o.Scheduled { // the caller relies on everything that was written before the call
		if least, _, err = r.o.Cluster.Confirm(ctx); err != nil {
			return nil, err
		}
	}
	slices.Sort(names)
	for _, name := range slices.Backward(names) {
		old := &run{a: r.a, o: r.o, at: r.at, name: name}
		if err := old.load(ctx); err != nil || walltime.Elapsed(old.Time, r.o.Wall.Now(), runMax) {
			continue // it was finished meanwhile, or its pieces may be deleted
		}
		hasDeletedTenant := old.Base == 0 && old.Floor < r.o.tenantDeleted
		if old.Revision < least || hasDeletedTenant || !old.standsInFor(r) {
			continue
		}
		held, err := r.o.Cluster.PutHold(ctx, old.Hold, runHoldTTL, holdNote)
		if err != nil {
			return nil, fmt.Errorf("failed to hold history: %w", err)
		}
		if held == old.Held {
			old.Pieces = slices.DeleteFunc(old.Pieces, Piece.unchecked) // they are written again
			r.o.Logger.Info("resuming a backup", zap.Int64("revision", int64(old.Revision)),
				zap.Int("pieces", len(old.Pieces)))
			return old, nil
		}
		if err := r.o.Cluster.EndHold(ctx, old.Hold); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// standsInFor reports whether an interrupted backup is of the same history, base and recipients as a new one.
func (r *run) standsInFor(fresh *run) bool {
	p := fresh.at
	return p.evidence.has(r.Token) && r.Cluster == fresh.Cluster && r.Parent == fresh.Parent &&
		slices.Equal(r.Recipients, fresh.Recipients) && r.Seq == p.seq(r.Revision, r.Base) &&
		(p.tip == nil || r.History == p.tip.History)
}
