package archive

import (
	"context"
	"errors"
	"slices"
)

// CheckOwner predicts whether a cluster with the given disks and settings may write to the archive, and writes nothing.
// It returns a *NotOursError if it may not. Any other error leaves the question open.
func (a *Archive) CheckOwner(ctx context.Context, clusterID uint64, disks []uint64, settings map[string][]byte) error {
	cluster := ClusterName(clusterID)
	var o owner
	switch err := a.getJSON(ctx, ownerName, &o); {
	case err == nil && o.Cluster != cluster:
		return &NotOursError{Owner: o.Cluster, Cluster: cluster}
	case err != nil && !isDamaged(err):
		return err
	}
	refs, err := a.Backups(ctx)
	if err != nil || len(refs) == 0 {
		return err
	}
	newest, signed, err := a.newestManifests(ctx, refs)
	switch {
	case err != nil:
		return err
	case newest == nil:
		return errors.New("none of the newest backups has a readable manifest")
	case newest.Cluster != cluster:
		return &NotOursError{Owner: newest.Cluster, Cluster: cluster}
	}
	e, err := newEvidence(disks, settings)
	switch {
	case err != nil:
		return err
	case signed != nil && e.foreign(signed):
		return &NotOursError{Owner: signed.Cluster, Cluster: cluster}
	case newest.legacy():
		return errors.New("an earlier release wrote the newest backup, which may be that of another cluster with the same ID")
	}
	return nil
}

// Dependents reports for each of refs whether it builds on a missing backup or on one of damaged, directly or
// not. refs is the result of Backups. Manifests are read only where names are ambiguous.
func (a *Archive) Dependents(ctx context.Context, refs, damaged []Ref) ([]bool, error) {
	damaged = slices.SortedFunc(slices.Values(damaged), compareRefs)
	out := make([]bool, len(refs))
	for i, r := range refs {
		if r.Base == 0 {
			continue
		}
		base, err := a.baseRef(ctx, refs, r)
		if err != nil && !isDamaged(err) {
			return nil, err
		}
		out[i] = err != nil || hasRef(damaged, base) || out[indexOf(refs, base)]
	}
	return out, nil
}
