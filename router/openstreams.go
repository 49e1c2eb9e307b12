package router

import (
	"math"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// openStreams has the revisions of the streams in flight. A stream may outlast a compaction, because it
// reads only as fast as its client does.
type openStreams struct {
	mu sync.Mutex
	at map[*stream]ids.Revision
}

func (o *openStreams) add(st *stream) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.at == nil {
		o.at = map[*stream]ids.Revision{}
	}
	o.at[st] = st.at
}

func (o *openStreams) remove(st *stream) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.at, st)
}

// OldestStream returns the least revision at which a stream reads, or math.MaxInt64 if there is none.
func (c *Client) OldestStream() ids.Revision {
	c.streams.mu.Lock()
	defer c.streams.mu.Unlock()
	oldest := ids.Revision(math.MaxInt64)
	for _, at := range c.streams.at {
		oldest = min(oldest, at)
	}
	return oldest
}
