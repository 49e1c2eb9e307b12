package placement

import (
	"sync"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// queuedCallsMax limits the queued catalog calls of one node.
const queuedCallsMax = 4096

// callQueue takes catalog calls off the transport's goroutine, which also delivers the caller's exchanges and proofs.
// Each node's calls are served in order, by a goroutine that runs while there are any.
type callQueue struct {
	serve transport.Handler
	done  sync.WaitGroup

	mu struct {
		sync.Mutex
		waiting  map[ids.NodeID][]queuedCall // has an entry while the node's goroutine runs
		previews int                         // in progress
		closed   bool
	}
}

type queuedCall struct {
	payload []byte
	reply   func([]byte, error)
}

// handle is a transport.Handler.
func (q *callQueue) handle(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	q.mu.Lock()
	waiting, running := q.mu.waiting[from]
	if q.mu.closed || len(waiting) >= queuedCallsMax {
		q.mu.Unlock()
		reply(nil, &ids.NotLeaderError{Range: ids.PlacementRange}) // the call has had no effect, so the caller retries
		return
	}
	if q.mu.waiting == nil {
		q.mu.waiting = map[ids.NodeID][]queuedCall{}
	}
	q.mu.waiting[from] = append(waiting, queuedCall{payload, reply})
	if !running {
		q.done.Go(func() { q.drain(from) })
	}
	q.mu.Unlock()
}

func (q *callQueue) drain(from ids.NodeID) {
	for {
		q.mu.Lock()
		calls := q.mu.waiting[from]
		if len(calls) == 0 {
			delete(q.mu.waiting, from)
			q.mu.Unlock()
			return
		}
		q.mu.waiting[from] = nil
		q.mu.Unlock()
		for _, c := range calls {
			q.serve(from, c.payload, c.reply)
		}
	}
}

// previewsMax limits the previews (dry runs of a command) in progress. They are expensive, and read-only users may
// request them.
const previewsMax = 4

var errPreviewsBusy = status.Errorf(codes.Unavailable,
	"pontoon: the placement leader is already computing %d previews: retry in a few seconds", previewsMax)

// preview starts a preview on its own goroutine, so that it does not delay the reports of the node that asks.
func (q *callQueue) preview(answer func()) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.mu.closed:
		return &ids.NotLeaderError{Range: ids.PlacementRange}
	case q.mu.previews >= previewsMax:
		return errPreviewsBusy
	}
	q.mu.previews++
	q.done.Go(func() {
		answer()
		q.mu.Lock()
		q.mu.previews--
		q.mu.Unlock()
	})
	return nil
}

// close waits for the queued calls and the previews, and rejects later ones.
func (q *callQueue) close() {
	q.mu.Lock()
	q.mu.closed = true
	q.mu.Unlock()
	q.done.Wait()
}
