package api

import (
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
)

// SampledWrites returns a sample of the writes that this node has served since the last call. Only the node that gets a
// request sees all of its keys: the leader of a range sees its own part.
func (svc *Services) SampledWrites() []crossing.Sample { return svc.pace.sampled.Take() }

// sampleWrite offers a request that has succeeded to the sampler. Only a Txn that writes can link keys. An adopter's Txns
// do not, because each also writes its progress to a distant key, and they end with the adoption.
func sampleWrite(s *crossing.Sampler, m *router.Mutation) {
	isTxn := m.Kind == pontoonpb.RangeCall_TXN
	if isTxn && len(m.Spans.Writes) == 0 {
		return
	}
	ticket, due := s.Count()
	switch {
	case due && !isTxn:
		s.Add(ticket, ids.Span{Start: m.Span.Start, End: ids.Next(m.Span.Start)})
	case due && !gate.FromAdopter(m.Op):
		s.Add(ticket, m.Span)
	}
}
