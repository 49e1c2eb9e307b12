package gate

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A node serves reads only with settings that are more recent than RecentFor, and otherwise fetches them first. So an
// adopter that has stored a setting need only wait for longer than that, and no node has to be reachable.

const (
	// RecentFor is two intervals between reports, so that reads do not fetch in a healthy cluster.
	RecentFor = 4 * time.Second
	// staleWait limits one fetch for a request that needs no quorum.
	staleWait = time.Second
	// catchUpMax allows for finding the placement leader, or electing one.
	catchUpMax = 5 * time.Second
	// adopterHeader marks the adopter's reads.
	adopterHeader = "pontoon-adopter"
	// copierHeader marks the reads of a client that copies keys to another cluster.
	copierHeader = "pontoon-copier"
)

// Reader is a kind of client. Each may read more of an adoption than the one before.
type Reader int

const (
	Tenant  Reader = iota // reads no span that overlaps a copy, because all its keys are one data set
	User                  // reads no span within an adopted prefix; a wider one is mostly about other keys
	Root                  // is a User while the copy is partial
	Adopter               // reads everything
)

// AsAdopter marks the calls of an outgoing context as the adopter's.
func AsAdopter(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, adopterHeader, "1")
}

// AsCopier makes the calls of an outgoing context those of a Tenant, since all that they read becomes one data set.
func AsCopier(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, copierHeader, "1")
}

// IsCopier reports whether an incoming call was marked by AsCopier.
func IsCopier(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, copierHeader)) > 0
}

// RootReader returns the Reader of an incoming call by root. The mark means nothing for other clients.
func RootReader(ctx context.Context) Reader {
	if len(metadata.ValueFromIncomingContext(ctx, adopterHeader)) > 0 {
		return Adopter
	}
	return Root
}

func (g *Gate) recent() bool { return int64(time.Since(g.created)) < g.expires.Load() }

// CatchUp precedes a read that needs no quorum, and must not make it fail. It fetches settings that are not recent, because
// a node that reconnects may get a copy before it hears of the adoption. It waits only while a quorum is connected, and for
// at most half of the request's time. All calls share catchUpMax, since connected voters may still be unable to respond.
func (g *Gate) CatchUp(ctx context.Context) {
	if g == nil || g.recent() || !g.CheckQuorum() {
		return
	}
	now := time.Since(g.created)
	g.patientUntil.CompareAndSwap(0, int64(now+catchUpMax))
	wait := time.Duration(g.patientUntil.Load()) - now
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for ctx.Err() == nil && !g.recent() && g.CheckQuorum() {
		g.tryRefresh(ctx)
	}
}

// CheckQuorum reports whether a quorum is connected. If not, CatchUp will wait again once it is. Call it after a failed
// report, so that an outage is noticed without any reads.
func (g *Gate) CheckQuorum() bool {
	if g == nil || g.deps.ReachesQuorum() {
		return true
	}
	g.patientUntil.Store(0)
	return false
}

func (g *Gate) tryRefresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, staleWait)
	defer cancel()
	_ = g.Refresh(ctx) // the known settings stand in
}

// Reads is what a client may read. Equal values permit the same.
type Reads struct {
	closed *closures
	by     Reader
}

// Reads returns what a client may read, as far as the node knows. It does not block.
func (g *Gate) Reads(by Reader) Reads {
	if len(g.known()) == 0 {
		return Reads{}
	}
	return Reads{closed: g.closed.Load(), by: by}
}

// Check returns an error if an adoption hides keys, which are named as in a request.
func (r Reads) Check(key, rangeEnd []byte) error {
	if r.closed == nil {
		return nil
	}
	for _, c := range r.closed.all {
		if c.hidesKeys(key, rangeEnd, r.by) {
			return c.hiddenError(r.by)
		}
	}
	return nil
}

func checkReads(closed []closure, request any, by Reader) error {
	for _, c := range closed {
		if c.hides(request, by) {
			return c.hiddenError(by)
		}
	}
	return nil
}

func (c *closure) hiddenError(by Reader) error {
	if by == Root {
		return status.Errorf(codes.FailedPrecondition,
			"pontoon: the key is being adopted, and cannot be read until the copy is complete: see `pontoon adopt status %s`", c.adoption())
	}
	return status.Errorf(codes.FailedPrecondition,
		"pontoon: the key is being adopted, and cannot be read until `pontoon adopt cut %s`", c.adoption())
}

func (c *closure) hides(request any, by Reader) bool {
	return anyRead(request, func(key, rangeEnd []byte) bool { return c.hidesKeys(key, rangeEnd, by) })
}

func (c *closure) hidesKeys(key, rangeEnd []byte, by Reader) bool {
	exempt := by == Adopter || by == Root && !c.partial
	if c.moved || exempt || !slices.ContainsFunc(c.Spans, func(s Span) bool { return s.touches(key, rangeEnd) }) {
		return false
	}
	prefix := Span{Start: c.Spans[0].Start, End: c.Spans[len(c.Spans)-1].End} // with its excluded parts
	return by == Tenant || prefix.encloses(key, rangeEnd)
}

// anyRead reports whether a request reads or compares keys that match, in any branch.
func anyRead(request any, match func(key, rangeEnd []byte) bool) bool {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return r != nil && match(r.Key, r.RangeEnd)
	case *pb.TxnRequest:
		compares := func(c *pb.Compare) bool { return match(c.GetKey(), c.GetRangeEnd()) }
		reads := func(op *pb.RequestOp) bool {
			return anyRead(op.GetRequestRange(), match) || anyRead(op.GetRequestTxn(), match)
		}
		return slices.ContainsFunc(r.GetCompare(), compares) ||
			slices.ContainsFunc(r.GetSuccess(), reads) || slices.ContainsFunc(r.GetFailure(), reads)
	}
	return false
}

func readsKeys(request any) bool { return anyRead(request, func(_, _ []byte) bool { return true }) }

// isSerializable has etcd's rule: a Txn is serializable if all its operations are serializable reads.
func isSerializable(request any) bool {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return r.GetSerializable()
	case *pb.TxnRequest:
		needsQuorum := func(op *pb.RequestOp) bool { return !op.GetRequestRange().GetSerializable() }
		return !slices.ContainsFunc(r.GetSuccess(), needsQuorum) && !slices.ContainsFunc(r.GetFailure(), needsQuorum)
	}
	return false
}
