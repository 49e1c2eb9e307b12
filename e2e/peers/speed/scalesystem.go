package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// runningSystem is a system whose nodes have started.
type runningSystem struct {
	system
	o        *options
	clusters []*throttled
	keys     [][]string // by part of the keyspace; all in ascending order
	value    string

	placementWrites int    // how many writes it got while its placement adapted
	loggedLayout    string // the last one
}

// part is a prefix of the keyspace that is placed by a rule. Nodes are indexes into the cluster's.
type part struct {
	replicas []int
	leader   int // of a layout that is made by hand
}

// partPrefix returns the prefix of the i-th part. Each prefix ends where the next begins, so that the rules leave no
// empty ranges between them.
func partPrefix(i int) string { return fmt.Sprintf("%s%c", loadPrefix, 'a'+i) }

// parts returns the number of equal parts that a system's keys are divided into.
func (s system) parts() int {
	switch s.layout {
	case spreadLayout:
		return s.nodes
	case reservedLayout:
		return s.nodes - 1
	case tenantLayout, separateLayout:
		return s.nodes / scaleReplicas
	}
	return 1
}

// partKeys returns the keys of each part.
func (s system) partKeys(perNode int) [][]string {
	keys := make([][]string, s.parts())
	for i := range keys {
		keys[i] = numbered(evenShare(perNode*s.nodes, len(keys), i), partPrefix(i)+"%09d")
	}
	return keys
}

// placeParts returns the nodes of each part.
func (s system) placeParts(sequencer int) (parts []part) {
	for leader := range s.nodes {
		if s.layout == tenantLayout && leader%scaleReplicas != 0 {
			continue
		}
		if s.layout == reservedLayout && leader == sequencer {
			continue
		}
		first := leader
		if s.nodes%scaleReplicas == 0 { // disjoint copysets
			first -= leader % scaleReplicas
		}
		p := part{leader: leader}
		for i := range scaleReplicas {
			p.replicas = append(p.replicas, (first+i)%s.nodes)
		}
		parts = append(parts, p)
	}
	return parts
}

// startSystem starts and fills a system, and waits until its placement rests. A cluster that grows under load gathers
// old versions, which slow a store. So that the others have no advantage, they begin with history more writes.
func (o *options) startSystem(groups cgroups, s system, history int) *runningSystem {
	began := time.Now()
	r := &runningSystem{system: s, o: o, keys: s.partKeys(o.keys), value: strings.Repeat("x", o.value)}
	switch s.layout {
	case separateLayout:
		for i, keys := range r.keys {
			t := r.startCluster(groups, fmt.Sprintf("%v, cluster %d", s, i+1), scaleReplicas)
			r.fill(t, keys, history/len(r.keys))
		}
	case grownLayout:
		t := r.startCluster(groups, s.String(), scaleReplicas)
		r.fill(t, r.keys[0], 0)
	default:
		t := r.startCluster(groups, s.String(), s.nodes)
		r.place(t)
		r.fill(t, slices.Concat(r.keys...), history)
	}
	r.awaitQuiet()
	for _, t := range r.clusters {
		t.throttle()
	}
	if s.layout == tenantLayout || s.layout == grownLayout && s.nodes > scaleReplicas {
		r.adapt()
	}
	r.logf("ready after %.0f s", time.Since(began).Seconds())
	r.logLayout()
	return r
}

func (r *runningSystem) startCluster(groups cgroups, name string, nodes int) *throttled {
	s := setup{name: name, store: r.store, nodes: nodes, ranges: 1, memoryLimit: r.o.scale.memoryLimit}
	t := must(r.o.startThrottled(groups, s))
	r.clusters = append(r.clusters, t)
	return t
}

func (r *runningSystem) stop() {
	for _, t := range slices.Backward(r.clusters) {
		t.stop()
	}
}

func (r *runningSystem) allNodes() (nodes []*proc.Node) {
	for _, t := range r.clusters {
		nodes = append(nodes, t.Nodes...)
	}
	return nodes
}

func (r *runningSystem) logf(format string, args ...any) { logAs(r.String(), format, args...) }

// fill writes each key once, and then overwrites them in turn.
func (r *runningSystem) fill(t *throttled, keys []string, overwrites int) {
	t.fill(len(keys)+overwrites, func(i int) clientv3.Op { return clientv3.OpPut(keys[i%len(keys)], r.value) })
}

// awaitQuiet gives the nodes some time to finish the background work of the fill, before their quota slows it down.
func (r *runningSystem) awaitQuiet() {
	const interval, quietCores, patience = 250 * time.Millisecond, 0.2, 15 * time.Second
	await(patience, func() bool {
		before := r.cpuSeconds()
		time.Sleep(interval)
		return total(r.cpuSeconds())-total(before) < quietCores*interval.Seconds()
	})
}

// place sets a rule for each part, and waits until its replicas have moved. A layout that is made by hand also gets its
// leaders, and then stays as it is.
func (r *runningSystem) place(t *throttled) {
	for _, n := range t.Nodes {
		t.command("node", "label", n.Name, "speed="+n.Name, "--yes")
	}
	if r.handMade() {
		t.command("balance", "pause", "leaders", "--yes") // the sequencer must stay where it is
	}
	parts := r.placeParts(must(t.leader(t.ctx)))
	rules := "rules:\n"
	for i, p := range parts {
		var labels []string
		for _, node := range p.replicas {
			labels = append(labels, "speed="+t.Nodes[node].Name)
		}
		rules += fmt.Sprintf("- {prefix: %q, require: [%s]}\n", partPrefix(i), strings.Join(labels, ", "))
	}
	file := filepath.Join(t.dir, "rules.yaml")
	check(os.WriteFile(file, []byte(rules), 0o600))
	t.command("rule", "set", "--file", file, "--yes")

	var ranges []uint64
	t.until("the placement rules are met", func() bool {
		ranges = t.placedRanges(parts)
		return ranges != nil
	})
	if !r.handMade() {
		return
	}
	t.command("balance", "pause", "--yes")
	for i, p := range parts {
		t.command("range", "transfer-leader", fmt.Sprint(ranges[i]), "--to", t.Nodes[p.leader].Name, "--yes")
	}
	// The rules would keep the placement group from deciding batches of Txns, unlike in a store that is only split.
	remove := []string{"rule", "remove", "--yes"}
	for i := range parts {
		remove = append(remove, partPrefix(i))
	}
	t.command(remove...)
}

// placedRanges returns the range of each part, or nil unless they all have their replicas.
func (t *throttled) placedRanges(parts []part) (placed []uint64) {
	ranges, nodes, err := t.listRanges()
	if err != nil {
		return nil
	}
	for i, p := range parts {
		start := ids.UserKey([]byte(partPrefix(i)))
		at := slices.IndexFunc(ranges, func(r *pontoonpb.RangeInfo) bool { return bytes.Equal(r.Range.Start, start) })
		if at < 0 || len(ranges[at].Range.Replicas) != len(p.replicas) {
			return nil
		}
		for _, replica := range ranges[at].Range.Replicas {
			if replica.Learner || !slices.Contains(p.replicas, nodes[replica.Node]) {
				return nil
			}
		}
		placed = append(placed, ranges[at].Range.Id)
	}
	return placed
}

// listRanges returns all ranges, and the index of each node by its ID.
func (t *throttled) listRanges() (ranges []*pontoonpb.RangeInfo, nodes map[uint64]int, err error) {
	ctx, cancel := context.WithTimeout(t.ctx, time.Minute)
	defer cancel()
	plan, err := t.admin().Plan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return nil, nil, err
	}
	nodes = map[uint64]int{}
	for _, standing := range plan.Nodes {
		for i, n := range t.Nodes {
			if n.Name == standing.Node.Name {
				nodes[standing.Node.Id] = i
			}
		}
	}
	list, err := t.admin().RangeList(ctx, &pontoonpb.RangeListRequest{})
	return list.GetRanges(), nodes, err
}

// adapt joins the missing nodes under the system's first load with the most callers, and waits until placement rests.
func (r *runningSystem) adapt() {
	t := r.clusters[0]
	l := r.o.loadsOf(r.system)[0]
	callers := slices.Max(r.o.callers)
	began := time.Now()
	under := func(wait func(*generator)) {
		g := r.startLoad(l, callers)
		wait(g)
		g.stop()
		r.placementWrites += int(float64(g.done.Load()) * l.writeShare())
	}
	if len(t.Nodes) < r.nodes {
		under(func(*generator) { t.growTo(r.nodes) })
	}
	under(func(g *generator) { t.settle(began, &g.done) })
}

// startLoad applies the quota of a load, and starts its callers.
func (r *runningSystem) startLoad(l scaleLoad, callers int) *generator {
	for _, t := range r.clusters {
		t.changeQuota(r.o.quotaOf(l))
	}
	return startGenerator(l.driver, l.operation, r.value, r.targets(), callers)
}

// quotaOf returns each node's percentage of a core under a load.
func (o *options) quotaOf(l scaleLoad) float64 {
	if l.driver == rawDriver {
		return o.quota
	}
	return min(o.quota, o.scale.clientQuota)
}

// targets returns the keys that the callers of each node use.
func (r *runningSystem) targets() (targets []target) {
	var endpoints []string
	for _, n := range r.allNodes() {
		endpoints = append(endpoints, n.Client)
	}
	if r.layout != tenantLayout && r.layout != separateLayout {
		return []target{{endpoints, slices.Concat(r.keys...)}}
	}
	for i, keys := range r.keys {
		targets = append(targets, target{endpoints[i*scaleReplicas:][:scaleReplicas], keys})
	}
	return targets
}

// logLayout prints the layout of a single cluster, unless it is the same as before.
func (r *runningSystem) logLayout() {
	if r.layout == separateLayout {
		return
	}
	t := r.clusters[0]
	ranges, nodes, err := t.listRanges()
	if err != nil {
		r.logf("failed to list the ranges: %v", err)
		return
	}
	ctx, cancel := context.WithTimeout(t.ctx, time.Minute)
	defer cancel()
	sequencer, err := t.leader(ctx)
	if err != nil {
		r.logf("failed to find the sequencer: %v", err)
		return
	}
	layout := fmt.Sprintf("sequencer on %s; %s", t.Nodes[sequencer].Name, describeLayout(ranges, nodes, slices.Concat(r.keys...)))
	if layout != r.loggedLayout {
		r.logf("layout: %s", layout)
		r.loggedLayout = layout
	}
}

// describeLayout says what each node has of the ranges with keys. All keys are used
// equally often, so a node's share of them is its share of the load.
func describeLayout(ranges []*pontoonpb.RangeInfo, nodes map[uint64]int, keys []string) string {
	type holdings struct{ leaders, ledKeys, heldKeys int }
	byNode := map[uint64]holdings{}
	for _, r := range ranges {
		count := keysBelow(keys, r.Range.End) - keysBelow(keys, r.Range.Start)
		if count == 0 {
			continue
		}
		for _, replica := range r.Range.Replicas {
			h := byNode[replica.Node]
			h.heldKeys += count
			if replica.Node == r.Leader {
				h.leaders++
				h.ledKeys += count
			}
			byNode[replica.Node] = h
		}
	}
	percent := func(count int) float64 { return 100 * float64(count) / float64(len(keys)) }
	each := make([]string, len(nodes))
	for id, i := range nodes {
		h := byNode[id]
		each[i] = fmt.Sprintf("n%d %d/%.0f%%/%.0f%%", i+1, h.leaders, percent(h.ledKeys), percent(h.heldKeys))
	}
	return "ranges led/load led/load held: " + strings.Join(each, ", ")
}

// keysBelow counts the ascending keys that precede a range's boundary.
func keysBelow(keys []string, boundary []byte) int {
	count, _ := slices.BinarySearchFunc(keys, boundary, func(key string, boundary []byte) int {
		return bytes.Compare(ids.UserKey([]byte(key)), boundary)
	})
	return count
}
