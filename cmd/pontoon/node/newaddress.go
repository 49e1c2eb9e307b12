package node

// Open connections outlive a change of address, so a wrong one would go unnoticed until the next network failure. New
// peer URLs from the flags are therefore registered only once a peer has reached this process there. Those that an
// operator vouches for, with a member update or --moved-from, are registered at once, and checked afterwards.
//
// This file decides which URLs to register, and reach.go has a peer dial them.

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// recheckInterval is the pause between two checks of an address that no peer has reached.
const recheckInterval = 2 * time.Second

// addressChange is what a process knows about its new peer URLs.
type addressChange struct {
	mu sync.Mutex
	// wanted has the URLs in the flags if they have changed, until they are registered or a member update overrides them.
	wanted []string
	// unchecked is set if wanted needs no peer's check. previous has the URLs that were registered before.
	unchecked bool
	previous  []string
	// reached has the URLs that the node had at its start, and those at which a peer has reached it since.
	reached  []string
	failures map[string]error // of the last check, by URL
}

// lacking returns the URLs whose hosts are not among the known ones. Another scheme is not another address: peers try both.
func lacking(urls, known []string) []string {
	return slices.DeleteFunc(slices.Clone(urls), func(u string) bool {
		return membership.SharesURL(hostsOf([]string{u}), hostsOf(known))
	})
}

// choose returns the URLs to register in place of the listed ones, and the wanted ones that have to wait for a peer.
func (c *addressChange) choose(listed []string) (urls, pending []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wanted == nil {
		return listed, nil
	}
	if pending = lacking(c.wanted, slices.Concat(listed, c.reached)); len(pending) == 0 || c.unchecked {
		return c.wanted, nil
	}
	return slices.Concat(lacking(c.wanted, slices.Concat(listed, pending)), listed), pending
}

// follow takes a member list that is no older than the process. A node without peers needs no check, and a later member
// update takes precedence over the flags.
func (c *addressChange) follow(l *memberlist.List, self placement.NodeInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.previous == nil {
		c.previous = self.PeerURLs
	}
	c.unchecked = c.unchecked || !slices.ContainsFunc(l.Members(), func(m placement.NodeInfo) bool { return m.ID != self.ID && m.DiskID != 0 })
	if len(lacking(self.PeerURLs, slices.Concat(c.previous, c.wanted))) > 0 {
		c.wanted = nil
	}
}

// unreached returns the wanted and the listed URLs that are new, and at which no peer has reached the node.
func (c *addressChange) unreached(listed []string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return lacking(slices.Concat(listed, lacking(c.wanted, listed)), c.reached)
}

// note records the result of a check.
func (c *addressChange) note(url string, failure error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if failure == nil {
		c.reached = append(c.reached, url)
		delete(c.failures, url)
	} else if c.failures == nil {
		c.failures = map[string]error{url: failure}
	} else {
		c.failures[url] = failure
	}
}

func (c *addressChange) failure(url string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failures[url]
}

// listedURLs returns this node's peer URLs in its member list.
func (r *registrar) listedURLs() []string { return r.n.peers.List().Node(r.n.id.Node).PeerURLs }

// checkBeforeRegistration has the pending URLs checked. Registration has to wait while it returns an error.
func (r *registrar) checkBeforeRegistration(ctx context.Context) error {
	for refreshed := false; ; refreshed = true {
		_, pending := r.change.choose(r.listedURLs())
		if len(pending) == 0 {
			return nil
		}
		err := r.check(ctx, pending)
		if err == nil || refreshed {
			return nil
		}
		// No peer has responded. Those that a quorum needs have done so once this read returns.
		attempt, cancel := context.WithTimeout(ctx, registrationTimeout)
		_, err = r.n.peers.Refresh(attempt)
		if cancel(); err != nil {
			return err
		}
	}
}

// check has a peer dial each URL, and records the results. It returns an error if no peer could try.
func (r *registrar) check(ctx context.Context, urls []string) error {
	for _, url := range urls {
		failure, err := r.prober.ask(ctx, url)
		if err != nil {
			return err
		}
		r.noteCheck(url, failure)
	}
	return nil
}

func (r *registrar) noteCheck(url string, failure error) {
	if failure == nil {
		r.n.log.Info("a peer has reached this node at its new address", zap.String("peer-url", url))
		r.accept(url)
		return
	}
	if r.change.failure(url) == nil {
		r.n.log.Warn("no peer has reached this node at its new address", zap.String("peer-url", url), zap.Error(failure))
	}
	r.change.note(url, failure)
}

func (r *registrar) accept(url string) {
	r.change.note(url, nil)
	urls, _ := r.change.choose(r.listedURLs())
	r.n.address.set(urls) // gossip spreads them, because the quorum that registers them may need this node
}

// runAddressChecks checks new URLs until a peer has reached the node there, and registers those that waited for that.
func (r *registrar) runAddressChecks(ctx context.Context) {
	for {
		var err error
		unreached := r.change.unreached(r.listedURLs())
		if !r.n.cfg.dialer().NoAddresses {
			_ = r.check(ctx, unreached) // the next round asks again
		}
		if r.moved {
			err = r.registerAddress(ctx)
		}
		var again <-chan time.Time
		if err != nil || len(unreached) > 0 {
			again = time.After(recheckInterval)
		}
		select {
		case <-again:
		case <-r.listChanged:
			if !clock.Sleep(ctx, noticePeriod) { // lists change often while a cluster restarts
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// registerAddress enters the URLs that have become valid since the process was registered.
func (r *registrar) registerAddress(ctx context.Context) error {
	n := r.n
	ctx, cancel := context.WithTimeout(ctx, registrationTimeout)
	defer cancel()
	for l, current := n.peers.List(), false; ; current = true {
		self := l.Node(n.id.Node)
		r.change.follow(l, self)
		urls, pending := r.change.choose(self.PeerURLs)
		if membership.SameURLs(urls, self.PeerURLs) {
			return r.saveIdentity(ctx, urls, pending)
		}
		if current { // a stale list could undo a member update
			info := r.info()
			info.PeerURLs, info.Labels = urls, nil // the catalog keeps the labels
			if err := n.client.RegisterNode(ctx, info); err != nil {
				return err
			}
		}
		var err error
		if l, err = n.peers.Refresh(ctx); err != nil {
			return err
		}
	}
}

// saveIdentity stores the name and the flag's URLs once the node is registered at urls. While some are pending, the next
// start has to see them as new too, and the old flag has to restore the old URLs.
func (r *registrar) saveIdentity(ctx context.Context, urls, pending []string) error {
	c, was, id := &r.change, r.stored.Load(), r.n.id
	c.mu.Lock()
	switch {
	case len(pending) == 0:
		c.wanted = nil
	case membership.SameURLs(urls, c.previous):
		id.Advertised = was.Advertised
	default:
		id.Advertised = urls
	}
	c.mu.Unlock()
	if was.Name == id.Name && membership.SameURLs(was.Advertised, id.Advertised) {
		return nil
	}
	r.stored.Store(&id)
	err := r.n.peers.Save(context.WithoutCancel(ctx))
	if err != nil {
		r.stored.Store(was) // so that the next attempt saves it
	}
	return err
}

// addressProblems names the new URLs at which no peer has reached this node.
func (r *registrar) addressProblems() (out []*pontoonpb.Problem) {
	listed := r.listedURLs()
	_, pending := r.change.choose(listed)
	for _, url := range r.change.unreached(listed) {
		var p *pontoonpb.Problem
		failure := r.change.failure(url)
		switch {
		case slices.Contains(pending, url):
			p = problem.AddressUnreached.New(
				"it stays registered at " + strings.Join(listed, ",") + " until a peer has reached it at its new address " + url)
		case failure != nil:
			p = problem.AddressRegistered.New(
				"no peer has reached it at its registered address " + url + ", which they need for their next connection")
		default:
			continue
		}
		p.Text += ": " + cmp.Or(failure, errNoPeer).Error()
		out = append(out, p)
	}
	return out
}
