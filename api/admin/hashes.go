package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
)

const (
	// hashPollWait is how long a node waits for its replica's hash before it responds with the progress instead.
	hashPollWait = time.Second
	// hashPollTimeout is when a poll counts as lost. It doubles while a node does not respond, in case it is only slow.
	hashPollTimeout = 3 * time.Second
	// hashPollPause spaces the polls that fail at once.
	hashPollPause = 250 * time.Millisecond
)

// askFunc is Service.AskNode.
type askFunc func(context.Context, ids.NodeID, *pontoonpb.NodeStatusRequest, func(*pontoonpb.NodeStatusResponse, error))

// hashPoller collects the hashes of one check. It waits for each replica as long as that makes progress. Its polls also
// keep the replicas working: they cancel a hash that nobody asks for.
type hashPoller struct {
	ask      askFunc
	id       ids.RangeID
	index    uint64
	patience time.Duration

	began    time.Time
	advanced time.Time // when any replica last made progress
	answers  chan hashAnswer
}

// polledReplica is a replica whose hash is still missing.
type polledReplica struct {
	out      *pontoonpb.ReplicaHash // has the error that stands if the wait ends now
	progress uint64
	advanced time.Time          // zero until the replica has responded
	cancel   context.CancelFunc // of the poll in flight, or nil
	timeout  time.Duration      // of the next poll
}

type hashAnswer struct {
	from    *polledReplica
	hash    *pontoonpb.ReplicaHash
	err     error
	expired bool // the poll has timed out
}

// collectHashes returns the hash of each replica of a range at an index, or the reason why it is missing.
func collectHashes(
	ctx context.Context, ask askFunc, d *ids.Descriptor, index uint64, patience time.Duration,
) (all []*pontoonpb.ReplicaHash) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := hashPoller{
		ask: ask, id: d.ID, index: index, patience: max(patience, hashPollTimeout),
		began: time.Now(), advanced: time.Now(), answers: make(chan hashAnswer, len(d.Replicas)),
	}
	missing := map[*polledReplica]bool{}
	var polled []*polledReplica
	for _, r := range d.Replicas {
		h := &pontoonpb.ReplicaHash{Node: uint64(r.Node), Replica: uint64(r.Replica), Error: whyNoAnswer(context.DeadlineExceeded)}
		one := &polledReplica{out: h, timeout: hashPollTimeout}
		all, polled, missing[one] = append(all, h), append(polled, one), true
		p.poll(ctx, one)
	}
	tick := time.NewTicker(hashPollPause)
	defer tick.Stop()
	for len(missing) > 0 {
		select {
		case a := <-p.answers:
			if missing[a.from] && p.settles(a) {
				delete(missing, a.from)
			}
		case <-tick.C:
			for _, r := range polled {
				if p.stalled(r) {
					delete(missing, r)
				} else if missing[r] && r.cancel == nil {
					p.poll(ctx, r)
				}
			}
		case <-ctx.Done():
			return all
		}
	}
	return all
}

func (p *hashPoller) poll(ctx context.Context, r *polledReplica) {
	ctx, r.cancel = context.WithTimeout(ctx, r.timeout)
	q := &pontoonpb.HashQuery{RangeId: uint64(p.id), Replica: r.out.Replica, Index: p.index}
	p.ask(ctx, ids.NodeID(r.out.Node), &pontoonpb.NodeStatusRequest{Hash: q}, func(resp *pontoonpb.NodeStatusResponse, err error) {
		p.answers <- hashAnswer{from: r, hash: resp.GetHash(), err: err, expired: ctx.Err() != nil || router.IsContext(err)}
	})
}

// settles records the result of a poll, and reports whether it is the replica's last word.
func (p *hashPoller) settles(a hashAnswer) bool {
	r := a.from
	r.cancel()
	r.cancel = nil
	switch {
	case a.err != nil && a.expired:
		r.timeout *= 2
		return false
	case a.err != nil:
		r.out.Error = whyNoAnswer(a.err)
		return r.advanced.IsZero() // a node that is down delays nothing, and a reconnection wastes no work
	case a.hash.Progress == 0:
		r.out.Hash, r.out.Error, p.advanced = a.hash.Hash, a.hash.Error, time.Now()
		return true
	case a.hash.Progress != r.progress:
		r.progress, r.advanced, p.advanced = a.hash.Progress, time.Now(), time.Now()
	}
	r.timeout, r.out.Error = hashPollTimeout, fmt.Sprintf("made no progress for %v", p.patience)
	return false
}

// stalled reports whether it is time to give up on a replica. One that has never responded gets twice the time
// that the others have taken.
func (p *hashPoller) stalled(r *polledReplica) bool {
	if r.advanced.IsZero() {
		return time.Since(p.advanced) > p.patience+p.advanced.Sub(p.began)
	}
	return time.Since(r.advanced) > p.patience
}
