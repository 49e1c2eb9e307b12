package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Kind is the kind of a call.
type Kind byte

// The calls of a snapshot, in their order.
const (
	Begin Kind = iota + 1
	Chunk
	End
)

const trailerLen = 8 + 8 + 1

var errMalformed = errors.New("malformed message")

// Trailer identifies a call. It follows the body, so that a chunk needs no copy: range(8) session(8) kind(1).
type Trailer struct {
	Range   ids.RangeID
	Session uint64
	Kind    Kind
}

// Append returns the payload of a call with body b.
func (t Trailer) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(t.Range))
	b = binary.BigEndian.AppendUint64(b, t.Session)
	return append(b, byte(t.Kind))
}

// Split is the inverse of Trailer.Append. It returns a zero trailer for a malformed payload.
func Split(b []byte) (body []byte, t Trailer, ok bool) {
	if len(b) < trailerLen {
		return nil, Trailer{}, false
	}
	body, b = b[:len(b)-trailerLen], b[len(b)-trailerLen:]
	t = Trailer{ids.RangeID(binary.BigEndian.Uint64(b)), binary.BigEndian.Uint64(b[8:]), Kind(b[16])}
	if t.Kind < Begin || t.Kind > End {
		return nil, Trailer{}, false
	}
	return body, t, true
}

// Header describes a snapshot.
type Header struct {
	From, To ids.ReplicaID      // From is 0 in a seed
	Term     uint64             // of the leader; in a seed, of the last applied entry
	State    storage.RangeState // Descriptor, ConfState, Applied
	// Bytes estimates the disk space that the snapshot needs, or is 0. Repair and ForQuorum are those of its Job.
	Bytes     int64
	Repair    bool
	ForQuorum bool
}

// The header's format has no room for more fields. So these are appended to the descriptor, where older releases ignore them.
const (
	fieldBytes     protowire.Number = 1000
	fieldRepair    protowire.Number = 1001
	fieldForQuorum protowire.Number = 1002
	fieldSinceMark protowire.Number = 1003 // MaxRevision minus Mark, so that its absence is safe
	fieldAuthFence protowire.Number = 1004
)

func appendHint(b []byte, field protowire.Number, value uint64) []byte {
	if value == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), value)
}

// readHints reads the unknown fields of a descriptor that was decoded without an error.
func (h *Header) readHints(b []byte) {
	for len(b) > 0 {
		field, typ, tag := protowire.ConsumeTag(b)
		value, _ := protowire.ConsumeVarint(b[tag:])
		switch {
		case typ != protowire.VarintType:
		case field == fieldBytes:
			h.Bytes = max(int64(value), 0)
		case field == fieldRepair:
			h.Repair = value != 0
		case field == fieldForQuorum:
			h.ForQuorum = value != 0
		case field == fieldSinceMark && value <= uint64(h.State.Applied.MaxRevision):
			h.State.Applied.Mark = h.State.Applied.MaxRevision - ids.Revision(value)
		case field == fieldAuthFence:
			h.State.Applied.AuthFence = value
		}
		b = b[tag+protowire.ConsumeFieldValue(field, typ, b[tag:]):]
	}
}

// Encode returns the body of a Begin call.
func (h *Header) Encode() ([]byte, error) {
	desc, err := proto.Marshal(wire.DescriptorToProto(h.State.Descriptor))
	if err != nil {
		return nil, err
	}
	desc = appendHint(desc, fieldBytes, uint64(h.Bytes))
	desc = appendHint(desc, fieldRepair, protowire.EncodeBool(h.Repair))
	desc = appendHint(desc, fieldForQuorum, protowire.EncodeBool(h.ForQuorum))
	a := h.State.Applied
	desc = appendHint(desc, fieldSinceMark, uint64(a.MaxRevision-a.Mark))
	desc = appendHint(desc, fieldAuthFence, a.AuthFence)
	conf, err := proto.Marshal(h.State.ConfState)
	if err != nil {
		return nil, err
	}
	var b []byte
	for _, v := range []uint64{
		uint64(h.From), uint64(h.To), h.Term, a.Index, a.Term, uint64(a.GCFloor), uint64(a.MaxRevision), uint64(len(desc)),
	} {
		b = binary.AppendUvarint(b, v)
	}
	return append(append(b, desc...), conf...), nil
}

// DecodeHeader is the inverse of Header.Encode.
func DecodeHeader(b []byte) (h Header, err error) {
	var v [8]uint64
	for i := range v {
		x, n := binary.Uvarint(b)
		if n <= 0 {
			return h, errMalformed
		}
		v[i], b = x, b[n:]
	}
	if v[7] > uint64(len(b)) {
		return h, errMalformed
	}
	var desc pontoonpb.Descriptor
	h.State.ConfState = new(raftpb.ConfState)
	if err := errors.Join(proto.Unmarshal(b[:v[7]], &desc), proto.Unmarshal(b[v[7]:], h.State.ConfState)); err != nil {
		return h, fmt.Errorf("%w: %w", errMalformed, err)
	}
	h.From, h.To, h.Term = ids.ReplicaID(v[0]), ids.ReplicaID(v[1]), v[2]
	h.State.Descriptor = wire.DescriptorFromProto(&desc)
	h.State.Replica = h.To
	h.State.Applied = storage.Applied{
		Index: v[3], Term: v[4], GCFloor: ids.Revision(v[5]), MaxRevision: ids.Revision(v[6]),
		Collected: ids.Revision(v[5]), // a snapshot has no versions below the floor
		Mark:      ids.Revision(v[6]),
	}
	h.readHints(desc.ProtoReflect().GetUnknown())
	if h.State.Descriptor == nil || h.To == 0 || h.Term < v[4] || v[3] == 0 || v[4] == 0 {
		return h, errMalformed
	}
	return h, h.State.Descriptor.Validate()
}

// Message returns the MsgSnap for which the snapshot was sent.
func (h *Header) Message() *raftpb.Message {
	return &raftpb.Message{
		Type: raftpb.MsgSnap.Enum(),
		From: new(uint64(h.From)), To: new(uint64(h.To)), Term: new(h.Term),
		Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
			ConfState: raftpb.EnsureConfState(h.State.ConfState),
			Index:     new(h.State.Applied.Index), Term: new(h.State.Applied.Term),
		}},
	}
}
