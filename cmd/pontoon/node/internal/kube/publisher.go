// Package kube tells Kubernetes which pods hold replicas, or may get some at any time. The Helm chart's admission policies
// and disruption budget protect these members, and ignore all other pods.
//
// The list is an annotation on the cluster's Services, StatefulSets and budget, because a policy can read only one kind of
// object. It has the names of pods, so it also covers one that is pending or being recreated. It errs on the safe side: a
// pod is listed before its node joins, and nothing changes without quorum.
//
// Any node may publish. It reads the objects before the catalog, and patches only the versions that it has read, so it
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
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// membersKey is the annotation with the members, separated by commas. As a label, it marks the objects that get it.
	membersKey = "pontoon-members"
	// joiningPrefix and a pod's name are an annotation of the peers' Service, for a member that the catalog may still lack.
	// Its value is the expiry in Unix seconds. With a key each, pods that join together do not conflict.
	joiningPrefix = "joining.pontoon/"
	// joiningMin must be left of an entry when a node is added. It covers the request, which has 5 s, and clock skew.
	joiningMin = 10 * time.Second
	// joiningFor is longer, so that a repeated request can use the entry that the last one has written.
	joiningFor = 2 * joiningMin

	leaderInterval = 2 * time.Second
	// followerInterval is for the other nodes, in case the leader cannot publish or runs 0.4.0.
	followerInterval = 15 * time.Second
	conflictBackoff  = 200 * time.Millisecond
	publishTimeout   = 10 * time.Second
)

// Catalog is the part of placement.Client that a Publisher uses.
type Catalog interface {
	CurrentNodes(context.Context) ([]placement.NodeInfo, error)
	CurrentDirectory(context.Context) ([]*ids.Descriptor, error)
}

// Publisher keeps the list of members current. It is safe for concurrent use.
type Publisher struct {
	API *API
	// Name is the label app.kubernetes.io/name of the cluster's objects.
	Name    string
	Catalog Catalog
}

// Run publishes until ctx ends, and more often while this node leads.
func (p *Publisher) Run(ctx context.Context, leads func() bool, failed func(error)) {
	defer p.API.client.CloseIdleConnections()
	var last time.Time
	for wanted := true; ctx.Err() == nil; clock.Sleep(ctx, leaderInterval) {
		if wanted && leads() || time.Since(last) >= followerInterval {
			last = time.Now()
			var err error
			if wanted, err = p.publish(ctx, ""); err != nil && ctx.Err() == nil {
				failed(err)
			}
		}
	}
}

// Announce lists the pod of a node that asks to join. The node must not be added unless this succeeds.
func (p *Publisher) Announce(ctx context.Context, peerURLs []string) error {
	name := p.podOf(peerURLs)
	if name == "" {
		return nil
	}
	if wanted, err := p.publish(ctx, name); err != nil || !wanted {
		return err
	}
	// Nothing has protected the pod until now.
	pod, err := p.API.pod(ctx, name)
	if err == nil && pod.deleted() {
		return fmt.Errorf("the pod %s is being deleted", name)
	}
	return err
}

// podOf returns "" for a node outside the cluster's StatefulSets.
func (p *Publisher) podOf(peerURLs []string) string {
	for _, text := range peerURLs {
		if u, err := url.Parse(text); err == nil {
			if name, domain, _ := strings.Cut(u.Hostname(), "."); strings.HasPrefix(domain+".", p.Name+"-peers."+p.API.namespace+".") {
				return name
			}
		}
	}
	return ""
}

// object carries the list.
type object struct {
	resource resource
	Metadata metadata
	Spec     struct{ MinAvailable any }
}

// joining reports whether a pod has an entry that lasts for more than d.
func (o *object) joining(name string, d time.Duration) bool {
	expiry, err := strconv.ParseInt(o.Metadata.Annotations[joiningPrefix+name], 10, 64)
	return err == nil && expiry > time.Now().Add(d).Unix()
}

var errConflict = errors.New("the Kubernetes objects keep changing")

// publish updates all objects, and adds the joiner unless that is empty. wanted is false if the chart does not ask for the list.
func (p *Publisher) publish(ctx context.Context, joiner string) (wanted bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	for {
		objects, err := p.objects(ctx)
		if err != nil || !slices.ContainsFunc(objects, p.isPeers) {
			return err != nil, err
		}
		if joiner != "" && !slices.ContainsFunc(objects, func(o object) bool { return o.joining(joiner, joiningMin) }) {
			entry := map[string]string{joiningPrefix + joiner: fmt.Sprint(time.Now().Add(joiningFor).Unix())}
			if err := p.API.patch(ctx, services, p.Name+"-peers", map[string]any{"metadata": metadata{Annotations: entry}}); err != nil {
				return true, err
			}
		} else if err = p.update(ctx, objects); !errors.Is(err, errConflict) || !clock.Sleep(ctx, rand.N(conflictBackoff)) {
			return true, err
		}
	}
}

func (p *Publisher) isPeers(o object) bool {
	return o.resource == services && o.Metadata.Name == p.Name+"-peers"
}

// objects reads the Services last, so that they have the entry of every joiner that another object lists.
func (p *Publisher) objects(ctx context.Context) (all []object, err error) {
	query := "?labelSelector=" + url.QueryEscape("app.kubernetes.io/name="+p.Name+","+membersKey+"=published")
	for _, r := range []resource{budgets, statefulSets, services} {
		var list struct{ Items []object }
		err := p.API.get(ctx, r, query, &list)
		// Without its policies the chart grants no permissions. It keeps the flag, so that no pod has to restart.
		if r == budgets && hasStatus(err, http.StatusForbidden) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		for _, o := range list.Items {
			o.resource = r
			all = append(all, o)
		}
	}
	return all, nil
}

// update continues after a conflict, so that a busy object does not hold up the others.
func (p *Publisher) update(ctx context.Context, objects []object) (conflict error) {
	var listed, joining []string
	annotations := map[string]any{}
	for _, o := range objects {
		listed = append(listed, strings.FieldsFunc(o.Metadata.Annotations[membersKey], func(r rune) bool { return r == ',' })...)
		for key := range o.Metadata.Annotations {
			if name, ok := strings.CutPrefix(key, joiningPrefix); ok && o.joining(name, 0) {
				joining = append(joining, name)
			} else if ok {
				annotations[key] = nil // the next patch deletes it
			}
		}
	}
	members, err := p.members(ctx, sorted(listed), joining)
	if err != nil {
		return err
	}
	annotations[membersKey] = strings.Join(members, ",")
	// One member may be down at a time, because a range can be on any three. Two members need each other.
	minAvailable := float64(max(len(members)-1, 2))
	for _, o := range objects {
		patch := map[string]any{"metadata": map[string]any{"resourceVersion": o.Metadata.ResourceVersion, "annotations": annotations}}
		if o.resource == budgets && o.Spec.MinAvailable != minAvailable {
			patch["spec"] = map[string]any{"minAvailable": minAvailable}
		} else if o.Metadata.Annotations[membersKey] == annotations[membersKey] {
			continue
		}
		err := p.API.patch(ctx, o.resource, o.Metadata.Name, patch)
		if hasStatus(err, http.StatusConflict) || hasStatus(err, http.StatusNotFound) {
			conflict = errConflict
		} else if err != nil {
			return err
		}
	}
	return conflict
}

// members returns the pods that are joining or in the catalog, and the listed ones that must still count.
func (p *Publisher) members(ctx context.Context, listed, joining []string) ([]string, error) {
	nodes, err := p.Catalog.CurrentNodes(ctx)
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
	ranges, err := p.Catalog.CurrentDirectory(ctx)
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
		pod, err := p.API.pod(ctx, name)
		if err != nil {
			return nil, err
		}
		// A lost node counts as down until its replicas are replaced. If no other node could take them, they were dropped.
		unreplaced := hasReplicas[name] || twoVoters && !pod.decommissioned() && slices.Contains(joined, name)
		// The budget would count a ready pod that is not a member as spare.
		if unreplaced || pod.ready() {
			members = append(members, name)
		}
	}
	return sorted(members), nil
}

func sorted(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }
