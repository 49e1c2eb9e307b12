package clienttest

import (
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Load writes a history of 40 keys, and lets all replicas apply it.
func (c *Cluster) Load(rng *rand.Rand, writes int) {
	for range writes {
		key := fmt.Appendf(nil, "%02d", rng.IntN(40))
		var req proto.Message = &pb.DeleteRangeRequest{Key: key}
		if rng.IntN(5) > 0 {
			req = &pb.PutRequest{Key: key, Value: fmt.Appendf(nil, "%d", rng.IntN(30))}
		}
		if o := c.Do(req); o.Err != nil {
			c.t.Fatal(o.Err)
		}
	}
	for _, n := range c.Nodes {
		n.Apply(c.Current())
	}
}

// RandomRange makes a request for some of Load's keys, with a random mix of options.
func RandomRange(rng *rand.Rand, current int64) *pb.RangeRequest {
	r := &pb.RangeRequest{Key: fmt.Appendf(nil, "%02d", rng.IntN(40))}
	switch rng.IntN(5) {
	case 0:
	case 1:
		r.RangeEnd = []byte{0}
	case 2:
		r.Key, r.RangeEnd = []byte{0}, []byte{0}
	default:
		r.RangeEnd = fmt.Appendf(nil, "%02d", rng.IntN(45))
	}
	if rng.IntN(2) == 0 {
		r.Limit = rng.Int64N(12)
	}
	if rng.IntN(3) == 0 {
		r.Revision = rng.Int64N(current + 2)
	}
	if rng.IntN(2) == 0 {
		r.SortOrder = pb.RangeRequest_SortOrder(rng.IntN(3))
		r.SortTarget = pb.RangeRequest_SortTarget(rng.IntN(5))
	}
	if rng.IntN(4) == 0 {
		r.MinModRevision, r.MaxCreateRevision = rng.Int64N(current), rng.Int64N(current+1)
	}
	r.KeysOnly, r.CountOnly = rng.IntN(4) == 0, rng.IntN(5) == 0
	r.Serializable = rng.IntN(4) == 0
	return r
}

// Soon returns a channel that is closed after a while.
func Soon(d time.Duration) <-chan struct{} {
	ch := make(chan struct{})
	time.AfterFunc(d, func() { close(ch) })
	return ch
}
