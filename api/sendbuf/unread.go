package sendbuf

import (
	"context"
	"reflect"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver/grpcabort"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A client can leave one stream unread while it uses others, so that its connection never stalls. The streams with
// counted answers therefore have their own progress. A stream that is sent nothing may also be waiting for a slow link,
// and that does not count as silence:
//
//   - Its last frame is still in the socket, so the client cannot have asked for more.
//   - It has not had its turn yet. Both gRPC servers serve the streams that have an open window in rotation.

// errUnread ends a call whose client is not reading it. In the middle of a message, grpc-go reports codes.Internal instead.
// Most clients resume their watches after either code.
var errUnread = status.New(codes.Unavailable, "pontoon: the client was not reading this response, and others needed its memory")

// callRef identifies the HTTP/2 stream of a call. The zero value stands for an unknown one.
type callRef struct {
	id        uint32
	abortable grpcabort.Stream // nil with grpc-go, which frees a queued message only if the client cancels or disconnects
}

func (c *clientConn) callOf(ctx context.Context) callRef {
	if !c.breaks() {
		return callRef{} // it is a single request already
	}
	stream := grpc.ServerTransportStreamFromContext(ctx)
	if s, ok := stream.(grpcabort.Stream); ok {
		return callRef{id: s.StreamID(), abortable: s}
	}
	return callRef{id: grpcGoStreamID(stream)}
}

// grpcGoStreamID returns the ID of a stream of grpc-go, which has no accessor for it, or 0 for any other stream.
func grpcGoStreamID(stream grpc.ServerTransportStream) uint32 {
	v := reflect.Indirect(reflect.ValueOf(stream))
	if !v.IsValid() || v.Type().PkgPath() != "google.golang.org/grpc/internal/transport" {
		return 0
	}
	id := v.FieldByName("id")
	if !id.CanUint() {
		return 0
	}
	return uint32(id.Uint())
}

// roundsMissed is how many rounds may begin before a stream that the client reads has its next turn. Two can while it
// stays in the rotation. It also leaves the rotation whenever its window is used up, and rejoins at the end.
const roundsMissed = 4

// streamProgress records when the client last took something of a stream. Before that, it describes the moment at
// which the stream's first answer was queued.
type streamProgress struct {
	answers int // that wait for the client
	took    time.Time
	round   int64
	offset  int64 // how much the connection had written, including the frame; 0 before the first
}

// rotation has the progress of a connection's streams. The mutex of its progress guards it.
type rotation struct {
	streams map[uint32]*streamProgress
	round   int64     // a new one begins when every stream that is ready has had a turn
	frames  int       // in this round
	movedAt time.Time // when any of the streams was last sent a frame
}

// sent records a DATA frame that ends at an offset.
func (r *rotation) sent(id uint32, offset int64) {
	s := r.streams[id]
	if s == nil {
		return
	}
	// A stream's first frame says nothing about the rotation: it may be the end of an answer that was already freed.
	secondTurn := s.offset > 0 && s.round == r.round
	if secondTurn || r.frames > len(r.streams) {
		r.round++
		r.frames = 0
	}
	r.frames++
	r.movedAt = time.Now()
	s.took = r.movedAt
	s.round = r.round
	s.offset = offset
}

// delivered records that the socket still has what was written beyond an offset.
func (r *rotation) delivered(offset int64) {
	for _, s := range r.streams {
		if s.offset > offset {
			s.took = time.Now()
		}
	}
}

// track notes that an answer is queued for a stream.
func (p *progress) track(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := &p.rotation
	if r.streams == nil {
		r.streams = map[uint32]*streamProgress{}
	}
	if r.streams[id] == nil {
		r.streams[id] = &streamProgress{took: time.Now(), round: r.round}
	}
	r.streams[id].answers++
}

// untrack undoes track.
func (p *progress) untrack(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.rotation.streams[id]
	s.answers--
	if s.answers == 0 {
		delete(p.rotation.streams, id)
	}
}

// unreadFor returns for how long the client has refused to take anything of a stream.
func (p *progress) unreadFor(id uint32) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := &p.rotation
	s := r.streams[id]
	if s == nil {
		return 0
	}
	if awaitsTurn := r.round-s.round <= roundsMissed && time.Since(r.movedAt) < StalledAfter; awaitsTurn {
		return 0
	}
	return time.Since(s.took)
}

// queued starts to follow the stream of an answer that gRPC is about to send.
func (c *clientConn) queued(h *held) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, waits := c.held[h]; waits && h.call.id != 0 {
		h.tracked = true
		c.track(h.call.id)
	}
}
