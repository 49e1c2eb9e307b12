package backup

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// roomsTimeout keeps a stalled node from hiding that another one is running out of room.
const roomsTimeout = time.Second

// Rooms has the room of the nodes that have reported it.
type Rooms = map[ids.NodeID]*pontoonpb.NodeRoom

// Marks has the bytes that each node had written at some moment.
type Marks map[ids.NodeID]uint64

// Since returns what a node has written after its mark. A node that is new or has restarted counts from now. That only
// delays decisions, because the room keeps shrinking.
func (m Marks) Since(node ids.NodeID, room *pontoonpb.NodeRoom) int64 {
	if mark, known := m[node]; !known || room.WrittenBytes < mark {
		m[node] = room.WrittenBytes
	}
	return int64(room.WrittenBytes - m[node])
}

// roomWatch tells when the history that a snapshot or a hash holds could fill a node.
type roomWatch struct {
	rooms func(context.Context) Rooms // nil: unlimited
	marks Marks                       // of the nodes that have had room
}

// short reports whether a node has written more than it has left, since it was first seen with room. One that has been
// full all along does not count: the hold is not the cause, and such a cluster still needs snapshots.
func (w *roomWatch) short(ctx context.Context) bool {
	if w.rooms == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, roomsTimeout)
	defer cancel()
	for node, room := range w.rooms(ctx) {
		_, hadRoom := w.marks[node]
		counts := hadRoom || room.LeftBytes > 0
		if counts && w.marks.Since(node, room) > room.LeftBytes {
			return true
		}
	}
	return false
}
