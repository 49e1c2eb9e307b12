package catalog

import (
	"maps"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// Decisions returns the batches of transactions that the placement group has committed and not yet forgotten. See
// package decider. The values must not be modified.
func (k *Catalog) Decisions() map[ids.Attempt]*pontoonpb.Decision { return maps.Clone(k.decisions) }

// decide rejects nothing, because only the leader that has opened an attempt proposes its decision.
func (k *Catalog) decide(c *pontoonpb.DecisionCommand) (records []Record) {
	for _, a := range c.GetForgotten() {
		id := wire.AttemptFromProto(a)
		delete(k.decisions, id)
		records = append(records, record(kindDecision, id.Append(nil), nil))
	}
	if d := c.GetCommitted(); d != nil {
		k.decisions[wire.AttemptFromProto(d.Attempt)] = d
		records = append(records, decisionRecord(d))
	}
	return records
}

func decisionRecord(d *pontoonpb.Decision) Record {
	return record(kindDecision, wire.AttemptFromProto(d.Attempt).Append(nil), d)
}

func (k *Catalog) loadDecision(value []byte) error {
	d := &pontoonpb.Decision{}
	if err := proto.Unmarshal(value, d); err != nil {
		return err
	}
	k.decisions[wire.AttemptFromProto(d.Attempt)] = d
	return nil
}
