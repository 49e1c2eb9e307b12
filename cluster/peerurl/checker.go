package peerurl

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// recheckInterval is the pause between two checks of an address that no peer has reached.
	recheckInterval = 2 * time.Second
	// listPause is the pause after a change of the member list.
	listPause = 300 * time.Millisecond
)

// CheckerConfig is what a Checker needs.
type CheckerConfig struct {
	Self    ids.NodeID
	Address *Address
	Moved   bool // the flags give the node a different address than at its last start
	Members *memberlist.Keeper
	Nodes   func() []ids.NodeID // those that have not been removed
	Name    func(ids.NodeID) string

	Net            transport.Transport
	Dialer         bootstrap.Dialer
	ListensWithTLS bool

	// Register enters URLs in the catalog. Save stores the node's identity once it is registered at urls.
	Register func(ctx context.Context, urls []string) error
	Save     func(ctx context.Context, urls, pending []string) error

	ElectionTimeout     time.Duration
	RegistrationTimeout time.Duration
	Tasks               *tasks.Group // runs the dials for peers
	Logger              *zap.Logger
}

// Checker has peers check this node's new URLs, and checks theirs. It is both ends of transport.MethodDialBack.
type Checker struct {
	cfg     CheckerConfig
	process uint64
	dials   atomic.Int32
}

// NewChecker returns the Checker of a node, and lets it serve the node's peers.
func NewChecker(cfg CheckerConfig) *Checker {
	c := &Checker{cfg: cfg, process: max(rand.Uint64(), 1)}
	if !cfg.Dialer.NoAddresses { // otherwise a URL means nothing to this node
		cfg.Net.Handle(transport.MethodDialBack, c.handle)
	}
	return c
}

// Process returns the number that tells this process from a copy with the same IDs.
func (c *Checker) Process() uint64 { return c.process }

// listedURLs returns this node's peer URLs in its member list.
func (c *Checker) listedURLs() []string { return c.cfg.Members.List().Node(c.cfg.Self).PeerURLs }

// CheckPending has the pending URLs checked. Registration has to wait while it returns an error.
func (c *Checker) CheckPending(ctx context.Context) error {
	for refreshed := false; ; refreshed = true {
		_, pending := c.cfg.Address.Choose(c.listedURLs())
		if len(pending) == 0 {
			return nil
		}
		err := c.check(ctx, pending)
		if err == nil || refreshed {
			return nil
		}
		// No peer has responded. Those that a quorum needs have done so once this read returns.
		attempt, cancel := context.WithTimeout(ctx, c.cfg.RegistrationTimeout)
		_, err = c.cfg.Members.Refresh(attempt)
		if cancel(); err != nil {
			return err
		}
	}
}

// check has a peer dial each URL, and records the results. It returns an error if no peer could try.
func (c *Checker) check(ctx context.Context, urls []string) error {
	for _, url := range urls {
		failure, err := c.ask(ctx, url)
		if err != nil {
			return err
		}
		c.noteCheck(url, failure)
	}
	return nil
}

func (c *Checker) noteCheck(url string, failure error) {
	if failure == nil {
		c.cfg.Logger.Info("a peer has reached this node at its new address", zap.String("peer-url", url))
		c.accept(url)
		return
	}
	if c.cfg.Address.failure(url) == nil {
		c.cfg.Logger.Warn("no peer has reached this node at its new address", zap.String("peer-url", url), zap.Error(failure))
	}
	c.cfg.Address.note(url, failure)
}

func (c *Checker) accept(url string) {
	c.cfg.Address.note(url, nil)
	urls, _ := c.cfg.Address.Choose(c.listedURLs())
	c.cfg.Address.Set(urls) // gossip spreads them, because the quorum that registers them may need this node
}

// Run checks new URLs until a peer has reached the node there, and registers those that waited for that.
func (c *Checker) Run(ctx context.Context, listChanged <-chan struct{}) {
	for {
		var err error
		unreached := c.cfg.Address.unreached(c.listedURLs())
		if !c.cfg.Dialer.NoAddresses {
			_ = c.check(ctx, unreached) // the next round asks again
		}
		if c.cfg.Moved {
			err = c.registerAddress(ctx)
		}
		var again <-chan time.Time
		if err != nil || len(unreached) > 0 {
			again = time.After(recheckInterval)
		}
		select {
		case <-again:
		case <-listChanged:
			if !clock.Sleep(ctx, listPause) { // lists change often while a cluster restarts
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// registerAddress enters the URLs that have become valid since the process was registered.
func (c *Checker) registerAddress(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.RegistrationTimeout)
	defer cancel()
	for l, current := c.cfg.Members.List(), false; ; current = true {
		self := l.Node(c.cfg.Self)
		c.cfg.Address.Follow(l, self)
		urls, pending := c.cfg.Address.Choose(self.PeerURLs)
		if membership.SameURLs(urls, self.PeerURLs) {
			return c.cfg.Save(ctx, urls, pending)
		}
		if current { // a stale list could undo a member update
			if err := c.cfg.Register(ctx, urls); err != nil {
				return err
			}
		}
		var err error
		if l, err = c.cfg.Members.Refresh(ctx); err != nil {
			return err
		}
	}
}
