package multicall

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// holdMax is how long a result waits for the others. It is well below the time after which a coordinator suspects
	// a range, and above the usual spread of results, because a partial reply costs a round trip.
	holdMax = 200 * time.Millisecond
	// resumeWithin is how long the remaining results are kept for a client that does not ask for them.
	resumeWithin = 5 * time.Second
)

// Server is the called side.
type Server struct {
	// Single handles one call. It must not block.
	Single func(from ids.NodeID, payload []byte, reply func([]byte, error))

	suspended sync.Map // the *collectors that have sent a partial reply, by its resume token
}

// Handle serves a MultiCall.
func (s *Server) Handle(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	var msg pontoonpb.MultiCall
	if err := proto.Unmarshal(payload, &msg); err != nil {
		reply(nil, status.Errorf(codes.InvalidArgument, "malformed multi-call: %v", err))
		return
	}
	c := &collector{server: s, running: len(msg.Calls)}
	if msg.Resume != 0 {
		found, ok := s.suspended.LoadAndDelete(msg.Resume)
		if !ok {
			reply(nil, status.Error(codes.NotFound, "the results of the multi-call have expired"))
			return
		}
		c, msg.Calls = found.(*collector), nil
	}
	for i, call := range msg.Calls {
		s.Single(from, call, func(b []byte, err error) {
			c.add(&pontoonpb.MultiResult{Index: uint32(i), Reply: b, Error: wire.ErrorToProto(err)})
		})
	}
	c.update(func() { c.reply = reply })
}

// collector gathers the results of one MultiCall.
type collector struct {
	server *Server

	mu      sync.Mutex               // guards the rest
	running int                      // calls without a result
	results []*pontoonpb.MultiResult // not sent yet
	due     bool                     // they must not wait for more
	hold    *time.Timer              // sets due
	reply   func([]byte, error)      // nil while the client is not asking
}

func (c *collector) add(r *pontoonpb.MultiResult) {
	c.update(func() {
		if len(c.results) == 0 {
			c.hold = time.AfterFunc(holdMax, func() { c.update(func() { c.due = len(c.results) > 0 }) })
		}
		c.running--
		c.results = append(c.results, r)
		c.due = c.due || r.Error != nil // the client may have to retry elsewhere
	})
}

// update applies a change under the lock, and replies if it is time to.
func (c *collector) update(change func()) {
	c.mu.Lock()
	change()
	reply := c.reply
	if reply == nil || !c.due && c.running > 0 {
		c.mu.Unlock()
		return
	}
	n := fitting(c.results, (*pontoonpb.MultiResult).GetReply)
	msg := &pontoonpb.MultiReply{Results: c.results[:n]}
	c.results, c.due, c.reply = c.results[n:], n < len(c.results), nil
	if c.hold != nil {
		c.hold.Stop()
	}
	if c.running+len(c.results) > 0 {
		msg.Resume = c.server.suspend(c)
	}
	c.mu.Unlock()
	reply(proto.Marshal(msg))
}

// suspend returns a token for the remaining results. It is random, so that it means nothing after a restart.
func (s *Server) suspend(c *collector) uint64 {
	token := rand.Uint64() | 1
	s.suspended.Store(token, c)
	time.AfterFunc(resumeWithin, func() { s.suspended.Delete(token) })
	return token
}
