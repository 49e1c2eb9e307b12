package salvage

import (
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/proto"
)

// userHistory is what a replica of the placement group has of users, roles and tenants.
type userHistory struct {
	committed *auth.State
	logged    *auth.State // includes the entries that are not known to be committed
	index     uint64      // of the last committed entry
	epoch     uint64      // of the sequencer
	rebuilds  uint64      // see recovery.Rebuilds
}

// readUsers returns nil unless the directory has a sound one among the replicas of the placement group.
func (c *copied) readUsers(group []*recovery.Replica) (*userHistory, error) {
	i := slices.IndexFunc(group, func(r *recovery.Replica) bool { return r.Node == c.origin.Node && !r.Quarantined })
	if i < 0 {
		return nil, nil
	}
	own := group[i]
	state, _, err := c.meta.Range(ids.PlacementRange)
	if err != nil {
		return nil, err
	}
	index := max(own.Applied, state.HardState.GetCommit(), replicated(own, group))
	committed, _, err := recovery.ReadCatalogAt(c.meta, index)
	if err != nil {
		return nil, err
	}
	logged := committed
	if index < own.Last.Index {
		if logged, _, err = recovery.ReadCatalog(c.meta); err != nil {
			return nil, err
		}
	}
	return &userHistory{
		committed: committed.Auth(),
		logged:    logged.Auth(),
		index:     min(index, own.Last.Index),
		epoch:     committed.Counters().Epoch,
		rebuilds:  recovery.Rebuilds(own.Desc),
	}, nil
}

// compare describes the changes that another history lacks. restarted says that the other one is an old copy that has run.
func (u *userHistory) compare(other *userHistory, restarted bool) difference {
	if u == nil || other == nil || includes(other.logged, u.committed) {
		return difference{}
	}
	conflicting := !includes(u.committed, other.committed)
	return difference{
		lacking:  true,
		ahead:    true,
		excluded: restarted || conflicting || other.overtook(u),
		givenUp:  other.rebuilds > u.rebuilds,
	}
}

// overtook reports whether the replica would have all committed changes of another one if they shared a history.
func (u *userHistory) overtook(other *userHistory) bool {
	return u.rebuilds == other.rebuilds && u.index >= other.index
}

// includes reports whether a state is the same as an earlier one, or has evolved from it. The branches of a fork reuse
// versions, so it compares the changes that both still list, and the users and roles that have not changed since.
func includes(later, earlier *auth.State) bool {
	version := earlier.Version()
	if later.Version() < version {
		return false
	}
	laterChanges := later.Changes() // with consecutive versions
	for _, change := range earlier.Changes() {
		i := len(laterChanges) - 1 - int(later.Version()-change.Version)
		if i >= 0 && !proto.Equal(laterChanges[i], change) {
			return false
		}
	}
	now := later.Since(0, false)
	before := earlier.Since(0, false)
	return unchangedSince(version, before.Users, now.Users) && unchangedSince(version, before.Roles, now.Roles)
}

// userOrRole is a *pontoonpb.AuthUser or a *pontoonpb.AuthRole.
type userOrRole interface {
	proto.Message
	GetName() string
	GetChanged() uint64
}

// unchangedSince reports whether the records that were last changed by a version are the same as at that version.
func unchangedSince[R userOrRole](version uint64, before, now []R) bool {
	byName := map[string]R{}
	for _, record := range before {
		byName[record.GetName()] = record
	}
	for _, record := range now {
		if record.GetChanged() <= version && !proto.Equal(record, byName[record.GetName()]) {
			return false
		}
	}
	return true
}

// newestUsers returns the users of the placement group's survivor, unless they lack a committed change. Old copies that
// have run have the newest terms, so they provide the survivor even though the other directories are from a later moment.
func newestUsers(survivor *auth.State, all []*history) *auth.State {
	newest := survivor
	for _, h := range all {
		if h.users != nil && !includes(newest, h.users.committed) {
			newest = h.users.committed
		}
	}
	// A change may have been acknowledged although only the lost disks knew it to be committed.
	for _, h := range all {
		if h.users == nil || !slices.ContainsFunc(all, func(old *history) bool { return old.ranOnCopy(h) }) {
			continue
		}
		if includes(h.users.logged, newest) {
			newest = h.users.logged
		}
	}
	return newest
}
