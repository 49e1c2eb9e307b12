// Package peerurl decides at which peer URLs a node is registered.
//
// Open connections outlive a change of address, so a wrong one would go unnoticed until the next network failure. New
// peer URLs from the flags are therefore registered only once a peer has reached this process there. Those that an
// operator vouches for, with a member update or --moved-from, are registered at once, and checked afterwards.
//
// Address decides which URLs to register, and Checker has a peer dial them.
package peerurl

import (
	"cmp"
	"slices"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Address is what a process knows about its own peer URLs. The zero value is ready for Begin.
type Address struct {
	mu sync.Mutex
	// urls are those that the cluster should know. There are none while a new one awaits its first check.
	urls []string
	// wanted has the URLs in the flags if they have changed, until they are registered or a member update overrides them.
	wanted []string
	// unchecked is set if wanted needs no peer's check. previous has the URLs that were registered before.
	unchecked bool
	previous  []string
	// reached has the URLs that the node had at its start, and those at which a peer has reached it since.
	reached  []string
	failures map[string]error // of the last check, by URL
}

// Begin starts from the URLs that the cluster last knew. wanted has those in the flags if they have changed, and
// unchecked is set if they need no peer's check.
func (a *Address) Begin(last, wanted []string, unchecked bool) {
	a.mu.Lock()
	a.reached = slices.Clone(last)
	a.wanted = wanted
	a.unchecked = unchecked
	a.mu.Unlock()
	if urls, pending := a.Choose(last); len(pending) == 0 { // else gossip could undo a member update
		a.Set(urls)
	}
}

// Get returns the URLs that the cluster should know.
func (a *Address) Get() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.urls
}

// Set replaces the URLs that the cluster should know.
func (a *Address) Set(urls []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.urls = urls
}

// Hosts returns the addresses to dial for peer URLs. As in --join, the scheme is optional.
func Hosts(urls []string) (hosts []string) {
	for _, u := range urls {
		host, _ := listener.ParsePeer(u, false)
		hosts = append(hosts, host)
	}
	return hosts
}

// lacking returns the URLs whose hosts are not among the known ones. Another scheme is not another address: peers try both.
func lacking(urls, known []string) []string {
	return slices.DeleteFunc(slices.Clone(urls), func(u string) bool {
		return membership.SharesURL(Hosts([]string{u}), Hosts(known))
	})
}

// Choose returns the URLs to register in place of the listed ones, and the wanted ones that have to wait for a peer.
func (a *Address) Choose(listed []string) (urls, pending []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.wanted == nil {
		return listed, nil
	}
	if pending = lacking(a.wanted, slices.Concat(listed, a.reached)); len(pending) == 0 || a.unchecked {
		return a.wanted, nil
	}
	return slices.Concat(lacking(a.wanted, slices.Concat(listed, pending)), listed), pending
}

// Follow takes a member list that is no older than the process. A node without peers needs no check, and a later member
// update takes precedence over the flags.
func (a *Address) Follow(l *memberlist.List, self placement.NodeInfo) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.previous == nil {
		a.previous = self.PeerURLs
	}
	a.unchecked = a.unchecked || !slices.ContainsFunc(l.Members(), func(m placement.NodeInfo) bool { return m.ID != self.ID && m.DiskID != 0 })
	if len(lacking(self.PeerURLs, slices.Concat(a.previous, a.wanted))) > 0 {
		a.wanted = nil
	}
}

// Registered notes that the node is registered at urls, and returns the URLs to store for the next start: those in the
// flags. While some are pending, that start has to see them as new too, and the old flag has to restore the old URLs.
func (a *Address) Registered(urls, pending, flags, stored []string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case len(pending) == 0:
		a.wanted = nil
		return flags
	case membership.SameURLs(urls, a.previous):
		return stored
	default:
		return urls
	}
}

// unreached returns the wanted and the listed URLs that are new, and at which no peer has reached the node.
func (a *Address) unreached(listed []string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return lacking(slices.Concat(listed, lacking(a.wanted, listed)), a.reached)
}

// note records the result of a check.
func (a *Address) note(url string, failure error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if failure == nil {
		a.reached = append(a.reached, url)
		delete(a.failures, url)
	} else if a.failures == nil {
		a.failures = map[string]error{url: failure}
	} else {
		a.failures[url] = failure
	}
}

func (a *Address) failure(url string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.failures[url]
}

// Problems names the new URLs at which no peer has reached this node.
func (a *Address) Problems(listed []string) (out []*pontoonpb.Problem) {
	_, pending := a.Choose(listed)
	for _, url := range a.unreached(listed) {
		var p *pontoonpb.Problem
		failure := a.failure(url)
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
