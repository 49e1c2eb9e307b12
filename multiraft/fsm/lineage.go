package fsm

import (
	"encoding/binary"
	"hash/fnv"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Applications choose group IDs, so by mistake two groups can have the same one, and the same replica IDs. Raft would
// mix their logs, and take the replica of one for the successor of the other's. So replicas compare their lineage.

// A stamp summarizes the lineage of a descriptor. Both numbers are below 2^63.
type stamp struct {
	// Origin identifies the creation of the group. It is odd if all founders confirmed it, which was optional up to
	// version 0.8.0. It is 0, for unknown, if version 0.4.0 made the first replica change of a group that it had created.
	Origin uint64
	// Generation counts replica changes in its low half. The high half is the epoch, which RecoverGroup raises.
	Generation uint64
}

const epochShift = 32

func (s stamp) epoch() uint64   { return s.Generation >> epochShift }
func (s stamp) confirmed() bool { return s.Origin%2 == 1 }

// mayShareOrigin is false if the stamps are from different creations. Only the first replica change can drop an origin.
func (s stamp) mayShareOrigin(o stamp) bool {
	if s.Origin == 0 {
		s, o = o, s
	}
	return s.Origin == o.Origin || o.Origin == 0 && s.Generation == 1 && !s.confirmed()
}

func (s stamp) matches(o stamp) bool { return s.mayShareOrigin(o) && s.epoch() == o.epoch() }

// setOrigin uses a field that only splits need. Unlike a new one, it survives in version 0.4.0.
func setOrigin(d *ids.Descriptor, origin uint64) { d.StartSince = ids.Generation(origin) }

// stampOf derives a missing origin from the initial members, for as long as the descriptor has them.
func stampOf(d *ids.Descriptor) stamp {
	s := stamp{Origin: uint64(d.StartSince), Generation: uint64(d.Generation)}
	if s.Origin == 0 && s.Generation == 1 {
		h := fnv.New64a()
		for _, r := range d.Replicas {
			_, _ = h.Write(binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(r.Node)))
		}
		s.Origin = h.Sum64() << 2 >> 1
	}
	return s
}

// related reports whether replica changes can have led from one of the descriptors to the other.
func related(a, b *ids.Descriptor) bool {
	if a.Generation > b.Generation {
		a, b = b, a
	}
	for _, r := range b.Replicas {
		if !mayHave(a, r.Node, r.Replica, b.Generation > a.Generation) {
			return false
		}
	}
	return stampOf(a).matches(stampOf(b)) && a.NewReplica() <= b.NewReplica()
}

// mayHave reports whether a replica is in a descriptor or, if later is set, can be in a later one.
func mayHave(d *ids.Descriptor, node ids.NodeID, replica ids.ReplicaID, later bool) bool {
	if known, listed := d.NodeOf(replica); listed {
		return known == node
	}
	return later && replica >= d.NewReplica()
}

// A Raft message ends with its sender's stamp, as two protobuf fields that version 0.4.0 ignores. Their top bits are
// set, so they have a fixed length, and look like the end of no other message.
const (
	originTag, generationTag = 14 << 3, 15 << 3
	stampFieldBytes          = 1 + binary.MaxVarintLen64
	topBit                   = 1 << 63
)

func (s stamp) appendTo(message []byte) []byte {
	message = binary.AppendUvarint(append(message, originTag), s.Origin|topBit)
	return binary.AppendUvarint(append(message, generationTag), s.Generation|topBit)
}

// cutStamp splits a message from its stamp. A node without a replica sends no stamp.
func cutStamp(b []byte) (message []byte, s stamp, found bool) {
	at := len(b) - 2*stampFieldBytes
	if at < 0 || b[at] != originTag || b[at+stampFieldBytes] != generationTag {
		return b, s, false
	}
	origin, _ := binary.Uvarint(b[at+1:])
	generation, _ := binary.Uvarint(b[at+stampFieldBytes+1:])
	if origin&generation&topBit == 0 {
		return b, s, false
	}
	return b[:at], stamp{origin &^ topBit, generation &^ topBit}, true
}
