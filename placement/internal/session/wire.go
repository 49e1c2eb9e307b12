package session

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// This file encodes exchanges. The sequencer's own types are plain structs, so an exchange with a sequencer
// on the same node is not encoded.

// EncodeRequest returns the payload of transport.MethodExchange.
func EncodeRequest(r *sequencer.Request) ([]byte, error) {
	m := &pontoonpb.ExchangeRequest{
		Node: uint64(r.Session.Node), Incarnation: r.Session.Incarnation, Session: r.Session.N,
		Seq: r.Seq, Epoch: r.Epoch, Ack: r.Ack, Wanted: r.Wanted, AuthPromise: r.AuthPromise,
		AuthLeast: r.AuthLeast, OffersProof: r.OffersProof, Local: r.Local, WantsActivity: r.WantsActivity,
	}
	if len(r.Registrations) > 0 {
		m.Registrations = make([]*pontoonpb.Registration, len(r.Registrations))
		for i, g := range r.Registrations {
			m.Registrations[i] = &pontoonpb.Registration{
				RangeId:          uint64(g.Range),
				Term:             g.Term,
				Generation:       uint64(g.Generation),
				Parent:           uint64(g.Parent),
				ParentGeneration: uint64(g.ParentGeneration),
			}
		}
	}
	for _, c := range r.Conditions {
		condition := &pontoonpb.ExchangeCondition{Wanted: c.Wanted}
		for _, h := range c.Holders {
			condition.Holders = append(condition.Holders, h.ToProto())
		}
		m.Conditions = append(m.Conditions, condition)
	}
	return proto.Marshal(m)
}

// DecodeRequest reverses EncodeRequest.
func DecodeRequest(payload []byte) (sequencer.Request, error) {
	var m pontoonpb.ExchangeRequest
	if err := proto.Unmarshal(payload, &m); err != nil {
		return sequencer.Request{}, err
	}
	r := sequencer.Request{
		Session: sequencer.SessionID{Node: ids.NodeID(m.Node), Incarnation: m.Incarnation, N: m.Session},
		Seq:     m.Seq, Epoch: m.Epoch, Ack: m.Ack, Wanted: m.Wanted, AuthPromise: m.AuthPromise,
		AuthLeast: m.AuthLeast, OffersProof: m.OffersProof, Local: m.Local, WantsActivity: m.WantsActivity,
	}
	for _, g := range m.Registrations {
		r.Registrations = append(r.Registrations, sequencer.Registration{
			Range: ids.RangeID(g.GetRangeId()), Term: g.GetTerm(), Generation: ids.Generation(g.GetGeneration()),
			Parent: ids.RangeID(g.GetParent()), ParentGeneration: ids.Generation(g.GetParentGeneration())})
	}
	for _, c := range m.Conditions {
		r.Conditions = append(r.Conditions, exchange.Condition{Wanted: c.GetWanted(), Holders: exchange.HoldersFromProto(c.GetHolders())})
	}
	return r, nil
}

// EncodeAnswer returns the payload of the response to an exchange.
func EncodeAnswer(a *sequencer.Answer) ([]byte, error) {
	m := &pontoonpb.ExchangeAnswer{
		Refusal: pontoonpb.ExchangeAnswer_Refusal(a.Refusal), Leader: uint64(a.Leader), Epoch: a.Epoch, Term: a.Term, Current: int64(a.Current),
		Floor: int64(a.Fresh.Floor), AuthRevision: a.Fresh.AuthRevision, SettingsVersion: a.Fresh.SettingsVersion,
		FloorsVersion: a.Fresh.FloorsVersion,
		PacingUs:      uint32(a.Pacing / time.Microsecond), Keep: int64(a.Fresh.Keep),
		AuthFence: a.AuthFence, AuthOld: a.AuthOld, AuthVersion: a.Fresh.AuthVersion, Lapsed: a.Lapsed,
		Unproven:      a.Unproven.ToProto(),
		KeepsReplaced: true, EarlyEntries: true, // nodes of 0.9.0 learn of these two features here
	}
	if a.Activity != nil {
		m.Activity = &pontoonpb.SequencerActivity{Barrier: int64(a.Activity.Barrier), Last: map[uint64]int64{}}
		for node, last := range a.Activity.Last {
			m.Activity.Last[uint64(node)] = int64(last)
		}
	}
	for _, s := range a.Standings {
		m.Standings = append(
			m.Standings,
			&pontoonpb.Standing{RangeId: uint64(s.Range), Term: s.Term, Generation: uint64(s.Generation)},
		)
	}
	return proto.Marshal(m)
}

// DecodeAnswer reverses EncodeAnswer.
func DecodeAnswer(payload []byte) (sequencer.Answer, error) {
	var m pontoonpb.ExchangeAnswer
	if err := proto.Unmarshal(payload, &m); err != nil {
		return sequencer.Answer{}, err
	}
	unproven, err := vouch.FromProto(m.Unproven)
	if err != nil {
		return sequencer.Answer{}, err
	}
	a := sequencer.Answer{
		Refusal: sequencer.Refusal(m.Refusal), Leader: ids.NodeID(m.Leader), Epoch: m.Epoch, Term: m.Term, Current: ids.Revision(m.Current),
		Fresh: sequencer.Fresh{
			Floor: ids.Revision(m.Floor), Keep: ids.Revision(m.Keep), AuthRevision: m.AuthRevision,
			AuthVersion:     m.AuthVersion,
			SettingsVersion: m.SettingsVersion,
			FloorsVersion:   m.FloorsVersion,
		},
		AuthFence: m.AuthFence, AuthOld: m.AuthOld, Unproven: unproven, Lapsed: m.Lapsed,
		// The encoding keeps whole microseconds. Timers are no more precise.
		Pacing: time.Duration(m.PacingUs) * time.Microsecond,
	}
	if m.Activity != nil {
		a.Activity = &nodeclaim.Activity{
			Current: a.Current, Barrier: ids.Revision(m.Activity.Barrier), Last: map[ids.NodeID]ids.Revision{},
		}
		for node, last := range m.Activity.Last {
			a.Activity.Last[ids.NodeID(node)] = ids.Revision(last)
		}
	}
	for _, s := range m.Standings {
		a.Standings = append(
			a.Standings,
			sequencer.Standing{
				Range:      ids.RangeID(s.GetRangeId()),
				Term:       s.GetTerm(),
				Generation: ids.Generation(s.GetGeneration()),
			},
		)
	}
	return a, nil
}
