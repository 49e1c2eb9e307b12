package router

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// sizes predicts how large the answers to lists are. Most lists are repeated, so the last answer to the same
// request says it best. For a new one, the engine's estimate is corrected by how wrong such estimates were
// lately: data is compressed on the disk, and has a history there.
type sizes struct {
	span func(ids.Span) int64 // the engine's estimate; nil: none

	mu    sync.Mutex
	last  map[listKey]listSize // guarded by mu
	ratio float64              // guarded by mu: of the answers' sizes to the estimates
}

type listKey struct {
	key, end string
	limit    int64
	keysOnly bool
	all      bool // the limit is applied after all keys are read
}

type listSize struct {
	bytes int64
	at    time.Time
}

const (
	// sizesMax bounds the requests whose answers are remembered, for sizeFor at most.
	sizesMax = 1024
	sizeFor  = 10 * time.Minute
)

func keyOfList(r *pb.RangeRequest) listKey {
	return listKey{string(r.Key), string(r.RangeEnd), r.Limit, r.KeysOnly, readsAll(r)}
}

// expect returns the expected size of an answer. each is the size of a key with its value.
func (s *sizes) expect(r *pb.RangeRequest, each int64) int64 {
	s.mu.Lock()
	last, ratio := s.last[keyOfList(r)], s.ratio
	s.mu.Unlock()
	if last.bytes > 0 && time.Since(last.at) < sizeFor {
		return last.bytes + last.bytes/16
	}
	bytes := int64(2 * firstBytes)
	if s.span != nil && !r.KeysOnly {
		bytes = max(bytes, int64(float64(s.span(ids.UserSpan(r.Key, r.RangeEnd)))*max(ratio, 1)))
	}
	if !readsAll(r) {
		bytes = min(bytes, r.Limit*each)
	}
	return bytes
}

// note remembers the size of an answer.
func (s *sizes) note(r *pb.RangeRequest, bytes int64) {
	estimate := int64(0)
	if s.span != nil && !r.KeysOnly && r.Limit == 0 {
		estimate = s.span(ids.UserSpan(r.Key, r.RangeEnd))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == nil {
		s.last = map[listKey]listSize{}
	}
	if estimate > 0 {
		s.ratio = (3*s.ratio + float64(bytes)/float64(estimate)) / 4
	}
	key := keyOfList(r)
	if _, known := s.last[key]; !known && len(s.last) >= sizesMax {
		for other := range s.last { // any one
			delete(s.last, other)
			break
		}
	}
	s.last[key] = listSize{bytes, time.Now()}
}
