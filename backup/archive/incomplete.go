package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// incompleteDir holds an archive of its own, which no reader of the enclosing one looks into.
	incompleteDir = "incomplete/"
	// incompleteFormat makes earlier releases reject a manifest with gaps, which they would take for empty ranges.
	incompleteFormat = 2
	// incompleteMax is how many of the newest incomplete backups are kept.
	incompleteMax = 3
)

var errIncompleteLocation = errors.New("this location holds incomplete backups: use the one that contains it")

// Incomplete returns the archive with the incomplete backups of a.
func (a *Archive) Incomplete() *Archive {
	return &Archive{store: subStore{a.store}, identities: a.identities, prefix: a.prefix + incompleteDir}
}

// IncompleteLocation returns where the incomplete backups of a location are.
func IncompleteLocation(location string) string {
	query := ""
	if i := strings.IndexByte(location, '?'); i >= 0 && strings.HasPrefix(location, "s3://") {
		location, query = location[:i], location[i:]
	}
	return strings.TrimRight(location, "/") + "/" + strings.TrimSuffix(incompleteDir, "/") + query
}

// RunIncomplete saves what can be read while ranges have lost quorum, as a full backup in a.Incomplete(). The
// manifest's Gaps say what is missing. It returns nil and writes nothing if no range has lost quorum, or if
// all respond within half a minute; then Run is the call to make.
//
// It leaves the chain and the hold for the next backup as they are.
func (a *Archive) RunIncomplete(ctx context.Context, o Options) (*Manifest, error) {
	if !QuorumLost(ctx, o) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, runMax)
	defer cancel()
	if err := o.prepare(ctx); err != nil {
		return nil, err
	}
	o.Full = true
	o.HoldFor = 0
	o.Moments = nil
	r := a.Incomplete().newRun(&o, &position{})
	_, err := o.Cluster.PutHold(ctx, r.Hold, runHoldTTL, holdNote)
	if err != nil {
		return nil, fmt.Errorf("failed to hold history: %w", err)
	}
	defer r.release(ctx)
	defer r.renewHold(ctx)()
	if r.Revision, r.Floor, err = o.Cluster.Confirm(ctx); err != nil {
		return nil, err
	}
	r.Time = o.Wall.Now().UTC()
	r.Floor = max(r.Floor, o.tenantDeleted, 1)
	gaps, leases, err := r.probe(ctx)
	if gaps == nil {
		return nil, err
	}
	m, err := r.saveIncomplete(ctx, a, gaps, leases)
	if err != nil {
		return nil, fmt.Errorf("ranges have lost quorum, and the others were not saved: %w", err)
	}
	if err := r.trim(ctx); err != nil {
		o.Logger.Warn("failed to remove old incomplete backups", zap.Error(err))
	}
	return m, nil
}

// saveIncomplete writes everything but the gaps. parent is the archive with the complete backups, and leases
// are those outside the gaps.
func (r *run) saveIncomplete(ctx context.Context, parent *Archive, gaps *Gaps, leases []Lease) (m *Manifest, err error) {
	if gaps.covers(&Gaps{Keys: []KeySpan{{Start: ids.UserSpace.Start, End: ids.UserSpace.End}}}) {
		return nil, errors.New("no range can be read: start the lost nodes, or run pontoon range recover")
	}
	// Apply the complete archive's checks of the owning cluster and of encryption too. Discard its log, which would
	// only explain why the next backup is full.
	quiet := *r.o
	quiet.Logger = zap.NewNop()
	complete, err := parent.locate(ctx, &quiet)
	if err != nil {
		return nil, err
	}
	if r.at, err = r.a.locate(ctx, &quiet); err != nil {
		return nil, err
	}
	if r.Revision < r.at.newest() {
		return nil, fmt.Errorf("there is an incomplete backup of revision %d, and the cluster is at %d: "+
			"use another directory or prefix", r.at.newest(), r.Revision)
	}
	carried, err := r.carryLeases(ctx, complete.tip, gaps.LeaseGaps)
	if err != nil {
		return nil, err
	}
	r.o.Leases = func(context.Context) ([]Lease, error) { return slices.Concat(leases, carried), nil }
	r.o.RevokedLeases = func(context.Context) ([]backup.RevokedLease, error) { return nil, nil } // it needs all lease ranges
	// This removes what failed attempts have left. A location that forbids deletes still gets the backup.
	if err := r.trim(ctx); errors.Is(err, errCompleteInside) {
		return nil, err
	}
	r.Seq = r.at.seq(r.Revision, 0)
	r.name = fmt.Sprintf("%s%014d-0-%x.json", unfinishedDir, r.Revision, r.Hold)
	for _, s := range gaps.Keys {
		r.Pieces = append(r.Pieces, Piece{Start: s.Start, End: s.End, Floor: r.Floor})
	}
	if err := r.note(ctx); err != nil {
		return nil, err
	}
	if err := r.collect(ctx); err != nil {
		return nil, err
	}
	if m, err = r.manifest(ctx); err != nil {
		return nil, err
	}
	m.Format, m.Gaps = incompleteFormat, gaps
	return r.commit(ctx, m)
}

var errCompleteInside = errors.New("the subdirectory " + incompleteDir + " is in use as a backup location: " +
	"use another directory or prefix")

// trim removes all but the newest incomplete backups, and all files up to the run's revision that those do not
// name. One older backup stays if it has something that the newest lacks: an outage can grow.
func (r *run) trim(ctx context.Context) error {
	refs, err := r.a.Backups(ctx)
	if err != nil {
		return err
	}
	var kept []*Manifest // newest first
	var dropped []Ref
	used := map[string]bool{}
	for _, ref := range slices.Backward(refs) {
		m, err := r.a.Manifest(ctx, ref)
		if err == nil {
			m.unsealAsWriter(r.at.evidence.secret)
		}
		switch {
		case isDamaged(err):
			dropped = append(dropped, ref)
		case err != nil:
			return err
		case m.Gaps == nil:
			return errCompleteInside
		case len(kept) < incompleteMax, len(kept) == incompleteMax && m.mayHaveMoreThan(kept[0]):
			kept = append(kept, m)
			for _, f := range m.files() {
				used[f.name] = true
			}
		default:
			dropped = append(dropped, ref)
		}
	}
	for _, ref := range dropped {
		for _, dir := range []string{manifestsDir, checkedDir, corruptDir} {
			if err := r.a.store.Delete(ctx, ref.name(dir)); err != nil {
				return err
			}
		}
	}
	remove := func(o store.Object) error {
		if at := revisionOf(o.Name); used[o.Name] || at == 0 || at > r.Revision {
			return nil
		}
		return r.a.store.Delete(ctx, o.Name)
	}
	return errors.Join(r.a.store.List(ctx, dataDir, remove), r.a.store.List(ctx, unfinishedDir, remove))
}

// mayHaveMoreThan reports whether an incomplete backup may have something that another one lacks.
func (m *Manifest) mayHaveMoreThan(other *Manifest) bool {
	return m.locked() || other.locked() || !m.Gaps.covers(other.Gaps)
}

// subStore is the part of a store below incompleteDir.
type subStore struct{ all store.Store }

func (s subStore) Put(ctx context.Context, name string, from io.Reader) error {
	return s.all.Put(ctx, incompleteDir+name, from)
}

func (s subStore) PutIfAbsent(ctx context.Context, name string, data []byte) error {
	return s.all.PutIfAbsent(ctx, incompleteDir+name, data)
}

func (s subStore) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	return s.all.Get(ctx, incompleteDir+name, offset)
}

func (s subStore) List(ctx context.Context, prefix string, fn func(store.Object) error) error {
	return s.all.List(ctx, incompleteDir+prefix, func(o store.Object) error {
		o.Name = strings.TrimPrefix(o.Name, incompleteDir)
		return fn(o)
	})
}

func (s subStore) Delete(ctx context.Context, name string) error {
	return s.all.Delete(ctx, incompleteDir+name)
}
