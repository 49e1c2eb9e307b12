// Package kube tells Kubernetes which pods hold replicas, or may get some at any time. The Helm chart's scale-in policy
// protects these members, and lets all other pods go.
//
// The list is an annotation on two of the cluster's Services. It has the names of pods, so it also covers one that is
// pending or being recreated. It may be stale, but never lacks a member: the catalog records that a list may exist before
// the first one is written, and from then on a pod is listed before its node joins.
//
// Any node may publish. It reads the Services before the catalog, and patches only the versions that it has read, so it
// cannot undo a newer list.
package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// membersKey is the annotation with the members, separated by commas. As a label, it says whether the chart wants them.
	membersKey = "pontoon-members"
	// joiningPrefix and a pod's name are an annotation of the peers' Service, for a member that the catalog may still lack.
	// Its value is the expiry in Unix seconds. With a key each, pods that join together do not conflict.
	joiningPrefix = "joining.pontoon/"
	// joiningMin must be left of an entry when a node is added. It covers the request, which has 5 s, and clock skew.
	joiningMin = 10 * time.Second
	// joiningFor is longer, so that a repeated request can use the entry that the last one has written.
	joiningFor = 2 * joiningMin

	// pollInterval is how often the leader reads the catalog, and idleInterval how often it reads unchanged Services.
	pollInterval = 2 * time.Second
	idleInterval = 30 * time.Second
	// followerFactor slows down the other nodes, which are needed only if the leader cannot publish.
	followerFactor  = 8
	retryAfterMax   = 10 * time.Minute
	conflictBackoff = 200 * time.Millisecond
	publishTimeout  = 10 * time.Second
)

// Catalog is the part of placement.Client that a Publisher uses.
type Catalog interface {
	CurrentNodes(context.Context) ([]placement.NodeInfo, error)
	CurrentDirectory(context.Context) ([]*ids.Descriptor, error)
	SettingsUnder(prefixes ...string) func(context.Context) (map[string][]byte, error)
	PutSetting(ctx context.Context, name string, value []byte) error
}

// Publisher keeps the list of members current. It is safe for concurrent use.
type Publisher struct {
	api     *API
	name    string
	catalog Catalog

	// Owned by Run: the pods that the catalog had at the last poll, and since when.
	polled  []string
	changed time.Time

	mu struct {
		sync.Mutex
		state
	}
}

// state is the outcome of the last attempts to publish.
type state struct {
	disabled  bool // by the chart, as far as this node knows
	wanted    bool // the last read of the Services succeeded, and they want a list
	members   []string
	succeeded time.Time

	err                   error
	failingSince, retryAt time.Time
}

// Disabled reports whether the chart had disabled publishing when this process started. That does not always remove
// the flag, because the pods would restart.
func Disabled() bool { return os.Getenv("MEMBER_PUBLISHING") == "disabled" }

// NewPublisher takes the label app.kubernetes.io/name of the cluster's objects.
func NewPublisher(api *API, name string, catalog Catalog) *Publisher {
	p := &Publisher{api: api, name: name, catalog: catalog}
	p.mu.disabled = Disabled()
	return p
}

// Run publishes until ctx ends.
func (p *Publisher) Run(ctx context.Context, leads func() bool) {
	for i := 0; ctx.Err() == nil; i++ {
		if leads() {
			p.poll(ctx, idleInterval)
		} else if i%followerFactor == 0 || p.Err() != nil {
			p.poll(ctx, followerFactor*idleInterval)
		}
		clock.Sleep(ctx, pollInterval)
	}
	// Disabling publishing may be what restarts this pod, and its successor could not delete the list.
	if s := p.state(); s.members != nil && s.err == nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pollInterval)
		defer cancel()
		if services, peers, err := p.api.services(ctx, p.name); err == nil && !peers.wantsList() {
			_ = p.write(ctx, services, nil) // the chart does not use a list that is left over
		}
	}
}

// poll publishes if the list may have changed, or has not been checked for an interval.
func (p *Publisher) poll(ctx context.Context, interval time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	s := p.state()
	members, err := p.members(ctx, nil, nil)
	if err != nil {
		return // a lack of quorum is reported anyway, and has another remedy
	}
	if !slices.Equal(members, p.polled) {
		p.polled, p.changed = members, time.Now()
	}
	if !s.disabled && !slices.Equal(members, s.members) {
		// A removed pod usually leaves the list within seconds, but a lost one can stay for hours.
		interval = min(interval, time.Since(p.changed)/8)
	}
	if s.err != nil || time.Since(s.succeeded) >= interval {
		_ = p.publish(ctx, "") // Err reports it
	}
}

// Err returns why the last attempt to publish has failed, unless the chart wants no list.
func (p *Publisher) Err() error {
	if s := p.state(); !s.disabled {
		return s.err
	}
	return nil
}

func (p *Publisher) state() state {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.state
}

func (p *Publisher) change(f func(*state)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.mu.state)
}

// Announce lists the pod of a node that asks to join, which it must not do unless this succeeds. disabled is the result
// of Disabled on that node. It may be outdated, so it counts only if the Services cannot be read.
func (p *Publisher) Announce(ctx context.Context, peerURLs []string, disabled bool) error {
	name := p.podOf(peerURLs)
	if name == "" {
		return nil
	}
	exists, err := p.mayExist(ctx)
	if err == nil && exists {
		err = p.publish(ctx, name)
	}
	p.change(func(s *state) {
		if s.disabled = disabled && !s.wanted; s.disabled {
			err = nil
		}
	})
	return err
}

// mayExist reports whether a list may have been published.
func (p *Publisher) mayExist(ctx context.Context) (bool, error) {
	settings, err := p.catalog.SettingsUnder(setting.KubernetesMembers)(ctx)
	return len(settings[setting.KubernetesMembers]) > 0, err
}

// record makes all later joins wait for the list.
func (p *Publisher) record(ctx context.Context) error {
	exists, err := p.mayExist(ctx)
	if err != nil || exists {
		return err
	}
	return p.catalog.PutSetting(ctx, setting.KubernetesMembers, []byte(setting.Published))
}

// podOf returns "" for a node outside the cluster's StatefulSets.
func (p *Publisher) podOf(peerURLs []string) string {
	service := strings.TrimSuffix(p.name+"-peers."+p.api.namespace, ".") + "." // any namespace if it is unknown
	for _, text := range peerURLs {
		if u, err := url.Parse(text); err == nil {
			if name, domain, _ := strings.Cut(u.Hostname(), "."); strings.HasPrefix(domain+".", service) {
				return name
			}
		}
	}
	return ""
}

// service carries the list.
type service struct{ Metadata metadata }

func (s service) wantsList() bool { return s.Metadata.Labels[membersKey] == "published" }

// joining reports whether a pod has an entry that lasts for more than d.
func (s service) joining(name string, d time.Duration) bool {
	expiry, err := strconv.ParseInt(s.Metadata.Annotations[joiningPrefix+name], 10, 64)
	return err == nil && expiry > time.Now().Add(d).Unix()
}

// publish makes an attempt unless it is backing off, and records the outcome. joiner may be empty.
func (p *Publisher) publish(ctx context.Context, joiner string) error {
	if s := p.state(); s.err != nil && time.Now().Before(s.retryAt) {
		return s.err
	}
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	members, err := p.update(ctx, joiner)
	for hasStatus(err, http.StatusConflict) && clock.Sleep(ctx, rand.N(conflictBackoff)) {
		members, err = p.update(ctx, joiner)
	}
	if err == nil && joiner != "" {
		var pod pod // nothing has protected it until now
		if pod, err = p.api.pod(ctx, joiner); err == nil && pod.deleted() {
			p.note(members, nil)
			return fmt.Errorf("the pod %s is being deleted", joiner)
		}
	}
	p.note(members, err)
	return err
}

func (p *Publisher) note(members []string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, now := &p.mu.state, time.Now()
	if s.err == nil {
		s.failingSince = now
	}
	if s.err = err; err == nil {
		s.members, s.succeeded = members, now
		return
	}
	// Waiting as long as the failure has lasted doubles the delay, however many joins fail at once.
	delay := min(max(now.Sub(s.failingSince), time.Second), idleInterval)
	delay -= rand.N(delay / 4)
	if status, ok := errors.AsType[*statusError](err); ok {
		delay = max(delay, min(status.retryAfter, retryAfterMax))
	}
	s.retryAt = now.Add(max(delay, s.retryAt.Sub(now)))
}

// PublishedPeers returns the peer addresses of the pods that the Services of a cluster list as its members.
func (a *API) PublishedPeers(ctx context.Context, name string) (addrs []string, err error) {
	services, peers, err := a.services(ctx, name)
	if err != nil || !peers.wantsList() {
		return nil, err
	}
	for _, pod := range listedIn(services) {
		addrs = append(addrs, fmt.Sprintf("%s.%s-peers.%s.svc:2380", pod, name, a.namespace))
	}
	return addrs, nil
}

// listedIn returns the pods that any of the Services lists.
func listedIn(services []service) (pods []string) {
	for _, s := range services {
		pods = append(pods, strings.FieldsFunc(s.Metadata.Annotations[membersKey], func(r rune) bool { return r == ',' })...)
	}
	return sorted(pods)
}

// services returns those that carry the list of a cluster, and among them the peers' one.
func (a *API) services(ctx context.Context, name string) (all []service, peers service, err error) {
	var list struct{ Items []service }
	err = a.get(ctx, "services?labelSelector="+url.QueryEscape("app.kubernetes.io/name="+name), &list)
	for _, s := range list.Items {
		switch s.Metadata.Name {
		case name + "-peers":
			all, peers = append(all, s), s
		case name + "-members":
			all = append(all, s)
		}
	}
	if err == nil && peers.Metadata.Name == "" {
		err = fmt.Errorf("there is no Service %s-peers with the label app.kubernetes.io/name=%[1]s", name)
	}
	return all, peers, err
}

// update writes the current list and returns it, or deletes the list if the chart wants none.
func (p *Publisher) update(ctx context.Context, joiner string) ([]string, error) {
	services, peers, err := p.api.services(ctx, p.name)
	p.change(func(s *state) {
		if s.wanted = peers.wantsList(); err == nil {
			s.disabled = !s.wanted
		}
	})
	if err != nil {
		return nil, err
	}
	if !peers.wantsList() {
		return nil, p.write(ctx, services, nil)
	}
	if err := p.record(ctx); err != nil {
		return nil, fmt.Errorf("failed to record the publication: %w", err)
	}
	if joiner != "" && !peers.joining(joiner, joiningMin) {
		entry := map[string]any{joiningPrefix + joiner: fmt.Sprint(time.Now().Add(joiningFor).Unix())}
		if err := p.api.annotate(ctx, peers.Metadata.Name, "", entry); err != nil {
			return nil, err
		}
		return p.update(ctx, joiner)
	}
	var joining []string
	for key := range peers.Metadata.Annotations {
		if name, ok := strings.CutPrefix(key, joiningPrefix); ok && peers.joining(name, 0) {
			joining = append(joining, name)
		}
	}
	members, err := p.members(ctx, listedIn(services), joining)
	if err != nil {
		return nil, err
	}
	return members, p.write(ctx, services, members)
}

// write patches the Services whose list differs, and deletes their entries of pods that it lacks.
func (p *Publisher) write(ctx context.Context, services []service, members []string) error {
	for _, s := range services {
		annotations := map[string]any{membersKey: strings.Join(members, ",")}
		if s.Metadata.Annotations[membersKey] == annotations[membersKey] {
			continue
		}
		for key := range s.Metadata.Annotations {
			if name, ok := strings.CutPrefix(key, joiningPrefix); ok && !slices.Contains(members, name) {
				annotations[key] = nil
			}
		}
		if err := p.api.annotate(ctx, s.Metadata.Name, s.Metadata.ResourceVersion, annotations); err != nil {
			return err
		}
	}
	return nil
}

// members returns the pods that are joining or in the catalog, and the listed ones that must still count.
func (p *Publisher) members(ctx context.Context, listed, joining []string) ([]string, error) {
	nodes, err := p.catalog.CurrentNodes(ctx)
	if err != nil {
		return nil, fmt.Errorf("failed to reach a quorum: %w", err)
	}
	members, podOf := joining, map[ids.NodeID]string{}
	for _, n := range nodes {
		if podOf[n.ID] = p.podOf(n.PeerURLs); podOf[n.ID] != "" && n.State != pontoonpb.NodeState_NODE_GONE {
			members = append(members, podOf[n.ID])
		}
	}
	removed := slices.DeleteFunc(listed, func(name string) bool { return slices.Contains(members, name) })
	if len(removed) == 0 {
		return sorted(members), nil
	}
	ranges, err := p.catalog.CurrentDirectory(ctx)
	if err != nil {
		return nil, err
	}
	hasReplicas, twoVoters := map[string]bool{}, false
	for _, d := range ranges {
		twoVoters = twoVoters || d.Voters() == 2
		for _, r := range d.Replicas {
			hasReplicas[podOf[r.Node]] = true
		}
	}
	joined := slices.Collect(maps.Values(podOf))
	for _, name := range removed {
		pod, err := p.api.pod(ctx, name)
		if err != nil {
			return nil, err
		}
		// A lost node counts as down until its replicas are replaced. If no other node could take them, they were dropped.
		unreplaced := hasReplicas[name] || twoVoters && !pod.decommissioned() && slices.Contains(joined, name)
		// After a scale-in, the budget would count a ready pod as spare.
		if unreplaced || pod.ready() {
			members = append(members, name)
		}
	}
	return sorted(members), nil
}

func sorted(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }
