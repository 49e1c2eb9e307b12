package participant

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
)

// evaluateTrim is this range's step in narrowing the spans of leases, which package leasestate describes.
func (p *Participant) evaluateTrim(r *Request, op *pontoonpb.TrimLeasesRequest) *Step {
	reply, locked, dropped := &pontoonpb.TrimLeasesReply{}, p.lockedLeases(), map[*leasestate.Registration]bool{}
	s := &Step{Reply: reply, Entry: true} // as in evaluateRevokeHere, even an empty entry is needed
	for _, l := range op.Leases {
		name := leasestate.Name{ID: l.Id, Incarnation: l.Incarnation}
		span := wire.SpanFromProto(l.Span).Intersect(wire.SpanFromProto(op.Span))
		result := &pontoonpb.TrimmedLease{}
		switch {
		case locked[l.Id]: // a transaction may be about to attach keys
			result.InUse = true
		case op.CheckOnly:
			result.InUse = p.LeaseWaits.InUse(name, span)
		default:
			keys, drops := p.LeaseWaits.Trim(name, span)
			result.Keys = wire.SpanToProto(keys)
			for _, g := range drops {
				if !dropped[g] { // the spans of a lease can overlap
					s.drops, dropped[g] = append(s.drops, g), true
				}
			}
		}
		reply.Leases = append(reply.Leases, result)
	}
	if op.CheckOnly {
		p.finish(r, reply, nil)
		return nil
	}
	return s
}

// lockedLeases returns the leases that prepared transactions have locked.
func (p *Participant) lockedLeases() map[int64]bool {
	locked := map[int64]bool{}
	for _, h := range p.prepared {
		for _, l := range h.Locks {
			if id, _, ok := ids.ParseLeaseKey(l.Span.Start); ok {
				locked[id] = true
			}
		}
	}
	return locked
}
