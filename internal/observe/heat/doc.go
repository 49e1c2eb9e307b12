// Package heat knows which keys are busy, and when, in bounded memory. It does no I/O, and has no clock.
//
//	replicas, watches ── every request: Counter ──► counts, exact
//	                  └─ some requests: Sampler ──► notes: which keys
//	each minute:   Fold lays the counts over the notes ──► Column ──► Ring, and a file
//	each question: Ring.Answer on every node ──► Merge ──► a table of rows (keys) and columns (time)
//
// A Column cuts all keys into buckets and counts the requests for each. The sum of a column is the sum of the
// counters: notes only decide where the counts lie. This also holds when columns are joined, and when
// neighbouring buckets are.
//
// Begin with fold.go.
package heat

import (
	"math/bits"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// These index Counts.
const (
	Writes = int(pontoonpb.HeatKind_HEAT_WRITES)
	Reads  = int(pontoonpb.HeatKind_HEAT_READS)
	Bytes  = int(pontoonpb.HeatKind_HEAT_BYTES)
	Events = int(pontoonpb.HeatKind_HEAT_EVENTS)
	kinds  = 4
)

// Counts are numbers of requests, of bytes that were written, and of events that were sent.
type Counts [kinds]uint64

func (c *Counts) add(o *Counts) {
	for k := range c {
		c[k] += o[k]
	}
}

// Bucket counts the requests for the keys from Start to the Start of the next bucket.
type Bucket struct {
	Start  string // an etcd key, or the first keyBytesMax bytes of one
	Counts Counts
}

// Column is what a node has counted in a span of time. Its buckets are in the order of their keys. The first
// starts at "", so that they cover all keys.
type Column struct {
	From, To int64 // Unix time in seconds
	Revision int64 // of the cluster at From; 0: unknown
	Buckets  []Bucket
}

// keyBytesMax is how much of a key is kept.
const keyBytesMax = 64

// startOf and endOf return the etcd keys of a span's borders. An end of "" means no end.
func startOf(s ids.Span) string {
	key := ids.EtcdKey(s.Start)
	return string(key[:min(len(key), keyBytesMax)])
}

func endOf(s ids.Span) string {
	key := ids.EtcdKey(s.End)
	if len(key) > keyBytesMax {
		return afterPrefix(string(key[:keyBytesMax]))
	}
	return string(key)
}

// afterPrefix returns the least key above all that begin with prefix, or "" if there is none.
func afterPrefix(prefix string) string { return string(keynames.EndOf([]byte(prefix))) }

// divide divides n among shares in proportion to their weights, and adds nothing and loses nothing. set gets
// the part of each. It returns false if all weights are 0.
func divide(n uint64, shares int, weight func(i int) uint64, set func(i int, part uint64)) bool {
	var all, sum, given uint64
	for i := range shares {
		all += weight(i)
	}
	if all == 0 {
		return false
	}
	for i := range shares {
		sum += weight(i)
		high, low := bits.Mul64(n, sum)
		upTo, _ := bits.Div64(high, low, all) // sum <= all, so the quotient is at most n
		set(i, upTo-given)
		given = upTo
	}
	return true
}
