package catalog

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Hold keeps history for a reader that takes long, such as a snapshot. No range removes versions that only a
// compaction above Revision lets go.
type Hold struct {
	ID       uint64
	Revision ids.Revision
	// TTL is how long the hold lasts without a renewal. The placement leader measures it on its own clock.
	TTL      time.Duration
	Renewals uint64
	Note     string // what it is for
}

// Holds returns all holds, by id.
func (k *Catalog) Holds() []Hold {
	return slices.SortedFunc(maps.Values(k.holds), func(a, b Hold) int { return cmp.Compare(a.ID, b.ID) })
}

// Keep returns the least revision that a hold keeps; 0: there is no hold.
func (k *Catalog) Keep() (keep ids.Revision) {
	for _, h := range k.holds {
		if keep == 0 || h.Revision < keep {
			keep = h.Revision
		}
	}
	return keep
}

// putHold begins a hold at the compaction floor, or renews one. A renewal may move it up.
func (k *Catalog) putHold(h Hold) (Result, []Record) {
	if h.ID == 0 || h.TTL <= 0 {
		return Result{
			Err: status.Error(codes.InvalidArgument, "pontoon: a history hold requires an ID and a TTL"),
		}, nil
	}
	if err := k.needs(FeatureHolds); err != nil {
		return Result{Err: err}, nil
	}
	old, renewed := k.holds[h.ID]
	if h.Revision = max(h.Revision, old.Revision); !renewed {
		// What lies below the floor may be gone already.
		h.Revision = max(h.Revision, k.floor, 1)
	}
	h.Renewals = old.Renewals + 1
	k.holds[h.ID] = h
	return Result{Held: h.Revision}, []Record{k.counters()}
}

func (k *Catalog) endHold(id uint64) (Result, []Record) {
	if _, ok := k.holds[id]; !ok {
		return Result{}, nil // it has ended by itself
	}
	delete(k.holds, id)
	return Result{}, []Record{k.counters()}
}

// HoldToProto and HoldFromProto convert a hold to and from its wire form.
func HoldToProto(h Hold) *pontoonpb.HoldRecord {
	return &pontoonpb.HoldRecord{
		Id: h.ID, Revision: int64(h.Revision), Seconds: uint32(h.TTL / time.Second), Renewals: h.Renewals, Note: h.Note,
	}
}

// HoldFromProto is the reverse of HoldToProto.
func HoldFromProto(m *pontoonpb.HoldRecord) Hold {
	return Hold{
		ID: m.GetId(), Revision: ids.Revision(m.GetRevision()), TTL: time.Duration(m.GetSeconds()) * time.Second,
		Renewals: m.GetRenewals(), Note: m.GetNote(),
	}
}
