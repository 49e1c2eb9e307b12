package placement

import (
	"context"
	"strconv"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// This file has the linearizable reads of the catalog. Any replica serves the other queries, so they work without a
// quorum, but can be arbitrarily stale. Whatever deletes, prunes or adds a member must use the reads here.

// CurrentNodes returns the nodes of the cluster, by ID, from a linearizable read.
func (c *Client) CurrentNodes(ctx context.Context) ([]NodeInfo, error) {
	return decodeNodes(c.queryCurrent(ctx, &pontoonpb.BookQuery{Nodes: true}))
}

// CurrentSettings returns all settings, from a linearizable read.
func (c *Client) CurrentSettings(ctx context.Context) (map[string][]byte, error) {
	return decodeSettings(c.queryCurrent(ctx, &pontoonpb.BookQuery{Settings: true}))
}

// CurrentDirectory returns all ranges, by ID, from a linearizable read of each page.
func (c *Client) CurrentDirectory(ctx context.Context) ([]*ids.Descriptor, error) {
	return readDirectory(ctx, c.queryCurrent)
}

// queryCurrent waits for a leader for as long as a Join waits for a sequencer.
func (c *Client) queryCurrent(ctx context.Context, q *pontoonpb.BookQuery) (*pontoonpb.PlacementReply, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 5*c.cfg.LeaseDuration, exchange.ErrNoSequencer)
	defer cancel()
	q.Linearizable = true
	r, err := c.query(ctx, q)
	if err != nil && context.Cause(ctx) == exchange.ErrNoSequencer {
		return nil, exchange.ErrNoSequencer
	}
	return r, err
}

func (s *Service) serveQuery(q *pontoonpb.BookQuery, done func(*pontoonpb.PlacementReply, error)) {
	if !q.Linearizable {
		done(s.query(q), nil)
		return
	}
	s.enqueue(proposal{read: true, done: func(r catalog.Result) {
		if r.Err != nil {
			done(nil, r.Err)
			return
		}
		done(s.query(q), nil)
	}})
}

// pendingReads are the queries that wait for a ReadIndex. The group's worker owns them.
type pendingReads struct {
	begun   uint64
	waiting map[string]func(catalog.Result) // by the context of the ReadIndex
}

// beginRead calls done once this replica's catalog has every change that was acknowledged before. A leader acknowledges its
// own changes after it has applied them, and has applied those of its predecessors once it has applied an entry of its term.
func (s stateMachine) beginRead(g *multiraft.Group, done func(catalog.Result)) {
	s.reads.begun++
	id := "query " + strconv.FormatUint(s.reads.begun, 10) // the sequencer uses plain numbers
	if s.state.Applied.Term != s.term || len(s.reads.waiting) >= proposalsMax || g.ReadIndex(id) != nil {
		done(catalog.Result{Err: s.notLeader()})
		return
	}
	s.reads.waiting[id] = done
}

// finish ends the read with this context, if there is one.
func (r *pendingReads) finish(id string, err error) {
	if done := r.waiting[id]; done != nil {
		delete(r.waiting, id)
		done(catalog.Result{Err: err})
	}
}
