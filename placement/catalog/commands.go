package catalog

import (
	"time"

	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// barrier is the first byte of the log entry that finishes an upgrade. No field of a message has the number
// 0, so an earlier release cannot read the entry, and stops in front of it. Otherwise a replica that was
// started with the earlier release in that moment would take this command and all later ones for nothing, and
// differ from the others for ever.
const barrier = 0

// EncodeCommand returns the data of a command's log entry.
func EncodeCommand(c *pontoonpb.PlacementCommand) ([]byte, error) {
	var data []byte
	if c.GetFinishUpgrade() != nil {
		data = []byte{barrier}
	}
	return proto.MarshalOptions{}.MarshalAppend(data, c)
}

// DecodeCommand returns the command of a log entry. An error says that this release cannot go on.
func DecodeCommand(data []byte) (*pontoonpb.PlacementCommand, error) {
	if data[0] == barrier {
		data = data[1:]
	}
	c := &pontoonpb.PlacementCommand{}
	if err := proto.Unmarshal(data, c); err != nil {
		return nil, err
	}
	return c, knowsAll(c.GetFinishUpgrade().GetFeatures())
}

// EncodeSetting returns the log entry that puts a setting.
func EncodeSetting(name string, value []byte) *pontoonpb.PlacementCommand {
	record := &pontoonpb.SettingRecord{Name: name, Value: value}
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: record}}
}

// EncodeSequencer returns the log entry of a command of the sequencer.
func EncodeSequencer(c sequencer.Command) *pontoonpb.PlacementCommand {
	switch {
	case c.Lease != nil:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Lease{Lease: &pontoonpb.SequencerLease{
			Epoch: c.Lease.Epoch, Holder: uint64(c.Lease.Holder), DurationNs: int64(c.Lease.Duration), ProposedNs: int64(c.Lease.ProposedAt)}}}
	case c.Ceiling != nil:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Ceiling{Ceiling: &pontoonpb.RaiseCeiling{
			Epoch: c.Ceiling.Epoch, Ceiling: int64(c.Ceiling.Ceiling)}}}
	}
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Release{Release: &pontoonpb.SequencerRelease{
		Epoch: c.Release.Epoch, Counter: int64(c.Release.Counter)}}}
}

// SequencerCommand returns the sequencer's command in an entry. ok is false if the entry holds another
// command.
func SequencerCommand(c *pontoonpb.PlacementCommand) (cmd sequencer.Command, ok bool) {
	switch c := c.GetKind().(type) {
	case *pontoonpb.PlacementCommand_Lease:
		return sequencer.Command{Lease: &sequencer.Lease{Epoch: c.Lease.GetEpoch(), Holder: ids.NodeID(c.Lease.GetHolder()),
			Duration: time.Duration(c.Lease.GetDurationNs()), ProposedAt: time.Duration(c.Lease.GetProposedNs())}}, true
	case *pontoonpb.PlacementCommand_Ceiling:
		return sequencer.Command{Ceiling: &sequencer.Ceiling{Epoch: c.Ceiling.GetEpoch(), Ceiling: ids.Revision(c.Ceiling.GetCeiling())}}, true
	case *pontoonpb.PlacementCommand_Release:
		return sequencer.Command{Release: &sequencer.Release{Epoch: c.Release.GetEpoch(), Counter: ids.Revision(c.Release.GetCounter())}}, true
	}
	return sequencer.Command{}, false
}
