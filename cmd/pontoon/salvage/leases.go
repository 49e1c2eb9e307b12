package salvage

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// findStrayLeases returns the leases without keys of all directories, if an old copy may have run. Leases have no history,
// so a grant on one branch looks like an expiry on the other. Keeping such a lease is harmless: it expires again. Leases
// with keys follow their keys. mixed says that the old copies are known to be more than a minority.
func findStrayLeases(ctx context.Context, all []*history, mixed bool) (stray []etcdfile.Lease, err error) {
	mayHaveServed := func(r restore) bool {
		ran := r.old.ranOnCopy(r.witness) || r.mayHideRun()
		return ran && (mixed || len(r.contemporaries()) > 1)
	}
	if !slices.ContainsFunc(findRestores(all), mayHaveServed) {
		return nil, nil
	}
	withKeys := map[int64]bool{}
	for _, h := range all {
		if len(h.damage) > 0 {
			continue
		}
		if _, err := h.replayWithin(ctx, ids.SystemSpan); err != nil {
			return nil, h.unusable(err)
		}
		if err := h.addLeasesWithKeys(withKeys); err != nil {
			return nil, h.unusable(err)
		}
		if err := h.eachLease(ids.LeaseSpan, func(l etcdfile.Lease) { stray = append(stray, l) }); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(stray, func(l etcdfile.Lease) bool { return withKeys[l.ID] }), nil
}

func (c *copied) addLeasesWithKeys(leases map[int64]bool) error {
	view := c.data.View()
	defer view.Close()
	var corrupt error
	err := view.ScanKeyed(storage.KeyedLeaseKey, ids.UserSpace, func(_, _, value []byte) bool {
		var entry pontoonpb.LeaseKey
		corrupt = proto.Unmarshal(value, &entry)
		leases[entry.Id] = true
		return corrupt == nil
	})
	return errors.Join(err, corrupt)
}

// revokedLeases returns the ended leases of all intact directories. A rewind can bring their keys back.
func (v *survivors) revokedLeases() (leases []backup.RevokedLease, _ error) {
	for _, c := range v.copies {
		if len(c.damage) > 0 {
			continue
		}
		ended, err := c.endedLeases()
		if err != nil {
			return nil, c.unusable(err)
		}
		leases = append(leases, backup.RevokedLeases(ended)...)
	}
	return leases, nil
}

func (c *copied) endedLeases() (ended []*pontoonpb.LeaseRecord, _ error) {
	view := c.data.View()
	defer view.Close()
	var corrupt error
	err := view.ScanSystem(ids.LeaseSpan, func(key, value []byte) bool {
		if ids.IsEndedLeaseKey(key) {
			rec := &pontoonpb.LeaseRecord{}
			corrupt = proto.Unmarshal(value, rec)
			ended = append(ended, rec)
		}
		return corrupt == nil
	})
	return ended, errors.Join(err, corrupt)
}

// withStrayLeases appends the stray leases that a list lacks.
func (v *survivors) withStrayLeases(leases []etcdfile.Lease) []etcdfile.Lease {
	listed := map[int64]bool{}
	for _, l := range leases {
		listed[l.ID] = true
	}
	for _, l := range v.strayLeases {
		if !listed[l.ID] {
			listed[l.ID] = true
			leases = append(leases, l)
		}
	}
	return leases
}
