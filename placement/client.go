package placement

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Client is a node's access to the placement group. It gets revisions and confirmations for the node's range
// leaders, through one session with the sequencer. It also sends calls to the cluster's catalog.
type Client struct {
	cfg     ClientConfig
	session *session.Session
	// ctx ends when the client is closed.
	ctx    context.Context
	cancel context.CancelFunc
}

// NewClient returns a client, which does nothing until Start.
func NewClient(cfg ClientConfig) (*Client, error) {
	if cfg.Node == 0 || len(cfg.Nodes) == 0 || cfg.Transport == nil {
		return nil, errors.New("placement: ClientConfig needs Node, Nodes and Transport")
	}
	if cfg.LeaseDuration == 0 {
		cfg.LeaseDuration = defaultLease
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	c := &Client{cfg: cfg, session: session.New(session.Config{
		Node: cfg.Node, Incarnation: cfg.Incarnation, Nodes: cfg.Nodes, Local: localReplica{cfg.Local},
		Timeout: cfg.LeaseDuration, Transport: cfg.Transport, Logger: cfg.Logger, Registerer: cfg.Registerer,
	})}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if cfg.Local != nil {
		cfg.Local.session.Store(c.session)
	}
	return c, nil
}

// localReplica implements session.Local. service is nil on a node that never runs a placement replica.
type localReplica struct{ service *Service }

func (l localReplica) Present() bool { return l.service != nil && l.service.Present() }

func (l localReplica) Exchange(req sequencer.Request, reply func(sequencer.Answer)) {
	l.service.seq.exchange(req, reply)
}

func (l localReplica) Promise() (replica ids.ReplicaID, term uint64, ok bool) {
	if l.service == nil {
		return 0, 0, false
	}
	g := l.service.seq.group.Load()
	if g == nil {
		return 0, 0, false
	}
	return g.Promise()
}

// local reports whether this node has a replica of the placement group.
func (c *Client) local() bool { return localReplica{c.cfg.Local}.Present() }

// Start starts the search for the sequencer.
func (c *Client) Start() { c.session.Start() }

// Close fails all waiting requests with ErrClosed or ErrSessionLost, and waits for the client's goroutine.
func (c *Client) Close() error {
	c.session.Close()
	c.cancel()
	return nil
}

// Pace returns the node's estimate of the network round trip, or nil if the transport has none.
func (c *Client) Pace() *pace.Meter { return c.cfg.Transport.Pace() }

// SetNodes sets the nodes on which the placement group has its replicas now.
func (c *Client) SetNodes(nodes []ids.NodeID) { c.session.SetNodes(nodes) }

// Known returns the newest epoch that this node has seen. A proof of leadership is valid for an epoch only if it began
// after Known returned that epoch.
func (c *Client) Known() uint64 { return c.session.Known() }

// NoteTerm records a term in which the placement group has had a leader, and returns the greatest one that this node
// knows. Every session brings the sequencer's term, so the result does not go back when a node restarts.
func (c *Client) NoteTerm(term uint64) (greatest uint64) { return c.session.NoteTerm(term) }

// Current returns the greatest current revision that any response has carried. All revisions issued later are greater.
func (c *Client) Current() ids.Revision { return c.session.Current() }

// CurrentInEpoch returns Current and Known of one moment. Separate calls could have a failover between them.
func (c *Client) CurrentInEpoch() (ids.Revision, uint64) { return c.session.CurrentInEpoch() }

// Floor returns the newest compaction revision that this node has seen, or -1 before the first compaction.
func (c *Client) Floor() ids.Revision { return c.session.Floor() }

// OnFloor adds a function that is called for every increase of the floor, in order. It must not block. Call OnFloor
// before Start.
func (c *Client) OnFloor(f func(ids.Revision)) { c.session.OnFloor(f) }

// SequencerNode returns the node of the current session, or of the last one. It is 0 if no sequencer was
// found yet.
func (c *Client) SequencerNode() ids.NodeID { return c.session.SequencerNode() }

// Leader returns the sequencer's node, or 0 unless Served.
func (c *Client) Leader() ids.NodeID { return c.session.Leader() }

// Silent returns the time since the last proven response from the sequencer.
func (c *Client) Silent() time.Duration { return c.session.Silent() }

// Served reports whether the sequencer has responded within twice ClientConfig.LeaseDuration.
func (c *Client) Served() bool { return c.session.Served() }

// Hint names the node that may lead the placement group. A client without a session tries that node next,
// even if it did not know of a replica there. The group may have moved while this node was away.
func (c *Client) Hint(n ids.NodeID) { c.session.Hint(n) }

// CutOff reports whether probably only this node cannot reach the sequencer, and returns a node that can. Leaders
// should move to that node.
func (c *Client) CutOff() (better ids.NodeID, ok bool) { return c.session.CutOff() }

// Join adds a range leader's request to an exchange with the sequencer that starts after this call. j.Done is called
// exactly once, possibly before Join returns, possibly on another goroutine. It must not block, and it may call Join
// again.
//
// The Done calls of one node are made one at a time, in the order of the exchanges. Within one exchange, requests for
// revisions come first. Requests that await their proof (AwaitProof) keep this order only among themselves.
func (c *Client) Join(j exchange.Join) { c.session.Join(j) }

// Confirm asks the sequencer for the current revision, for a caller without a range. It returns a revision at or above
// that of every write completed before the call, and the compaction floor at that time. It is not subject to
// authorization.
func (c *Client) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	r := c.session.Confirm(ctx)
	return r.Current, r.Floor, r.Err
}

// Prover returns the node's prover, for readers that prove their claims themselves.
func (c *Client) Prover() *vouch.Prover { return c.session.Prover() }
