package lease

import (
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// rangeLimit counts the requests in progress for each lease range, so that an unavailable one exhausts only its own
// limit. The zero value is ready to use.
type rangeLimit struct {
	mu    sync.Mutex
	count map[ids.RangeID]int // guarded by mu
}

// acquire counts a request, unless its range has reached the limit.
func (l *rangeLimit) acquire(id ids.RangeID, limit int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count[id] >= limit {
		return false
	}
	if l.count == nil {
		l.count = make(map[ids.RangeID]int)
	}
	l.count[id]++
	return true
}

func (l *rangeLimit) release(id ids.RangeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count[id]--; l.count[id] == 0 {
		delete(l.count, id)
	}
}
