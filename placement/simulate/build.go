package simulate

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// build makes the cluster with which a scenario begins.
func build(s *Scenario) *simulation {
	sim := &simulation{
		Scenario: s, rng: rand.New(rand.NewPCG(s.Seed, 0)), nodes: map[ids.NodeID]*node{}, nextNode: 1,
		nextRange: ids.SystemRange, result: &Result{About: s.About, Seed: s.Seed}, moves: map[ids.RangeID]int{},
		workload: workload{rng: rand.New(rand.NewPCG(s.Seed, 1))}, start: epoch, recordedAt: epoch,
	}
	sim.cluster = balancer.Cluster{Now: epoch, Settings: s.Settings.forBalancer()}
	sim.links = newLinkSampler(s)
	before := heapBytes()
	if s.live != nil {
		sim.adopt(s.live)
	} else {
		for i := range s.Nodes {
			sim.addNodes(&s.Nodes[i])
		}
		sim.addRanges()
		sim.cluster.Settings.Home = sim.cluster.Ranges[0].Leader
	}
	sim.setRules(s.Rules)
	sim.result.DirectoryBytes = max(heapBytes(), before) - before // the heap can shrink if older garbage was collected
	sim.addShards()
	if s.live != nil {
		sim.adoptDisks(s.live)
	}
	sim.setHotSince(nil)
	sim.resetActivity()
	return sim
}

// addShards gives the ranges their keys. The only user range gets the scenario's data. Without data, each range is
// a directory.
func (s *simulation) addShards() {
	s.shards = make([]*shard, s.nextRange)
	splitBytes := s.cluster.RangeLimit().Split
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		var segments []segment
		switch {
		case r.Desc.ID == ids.PlacementRange:
		case len(s.Data) == 0:
			g := newDirectory(r.Desc.Span, float64(r.Bytes), float64(s.Ranges.ValueSize), rates{r.Writes, r.Reads})
			if s.live != nil && r.Bytes > splitBytes { // the cluster would have split it if the excess were not history
				current := min(r.Bytes, s.cluster.SplitLimit(r.Desc)) // linked ranges have a higher limit
				g.size = float64(current)
				g.oldHistory = float64(r.Bytes - current)
			}
			segments, s.workload.dirs = []segment{g}, append(s.workload.dirs, g.dir)
		case r.Desc.ID == ids.FirstUserRange:
			for i := range s.Data {
				segments = append(segments, s.workload.addData(&s.Data[i], time.Duration(s.Warmup+s.Duration))...)
			}
		}
		s.shards[r.Desc.ID] = newShard(segments)
	}
}

func heapBytes() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

const (
	defaultCapacity = 1 << 40
	defaultCPUs     = 4
)

func (s *simulation) addNodes(g *NodeGroup) {
	capacity := g.Capacity
	def(&capacity, defaultCapacity)
	cpus := g.CPUs
	def(&cpus, defaultCPUs)
	for i := range g.Count {
		for s.nodes[s.nextNode] != nil { // skip the IDs that a snapshot of a real cluster uses
			s.nextNode++
		}
		n := balancer.Node{
			ID: s.nextNode, Name: fmt.Sprintf("n%d", uint64(s.nextNode)), Labels: map[string]string{}, Live: true,
			CapacityBytes: uint64(capacity), FreeBytes: uint64(capacity), CPUs: cpus,
		}
		for _, l := range g.Labels {
			n.Labels[l.Name] = l.Values[i%len(l.Values)]
			i /= len(l.Values)
		}
		s.nextNode++
		s.nodes[n.ID] = &node{place: len(s.cluster.Nodes)}
		s.cluster.Nodes = append(s.cluster.Nodes, n)
	}
}

// addRanges makes the placement group, the system range and the user ranges. They are spread evenly over the
// nodes that are not empty.
func (s *simulation) addRanges() {
	ends := append(s.bounds(), ids.UserSpace.End)
	count := len(ends)
	s.cluster.Ranges = make([]balancer.Range, 0, count+2)
	d := s.newDealer()
	add := func(id ids.RangeID, span ids.Span, nodes []ids.NodeID, leader int) {
		replicas := len(nodes)
		r := balancer.Range{Desc: &ids.Descriptor{ID: id, Span: span, Generation: 1}}
		r.Desc.Replicas = make([]ids.ReplicaDesc, 0, replicas)
		r.CaughtUp = make([]ids.NodeID, 0, replicas)
		for i, n := range nodes {
			r.Desc.Replicas = append(r.Desc.Replicas, ids.ReplicaDesc{Node: n, Replica: ids.ReplicaID(i + 1)})
			r.CaughtUp = append(r.CaughtUp, n)
		}
		if r.Leader = nodes[s.rng.IntN(replicas)]; leader >= 0 && !s.Ranges.Scattered {
			r.Leader = nodes[leader]
		}
		if id != ids.PlacementRange {
			r.Writes, r.Reads = s.Ranges.Writes.pick(s.rng), s.Ranges.Reads.pick(s.rng)
			r.Bytes = uint64(s.Ranges.Size.pick(s.rng))
		}
		s.cluster.Ranges = append(s.cluster.Ranges, r)
	}
	set := s.Settings.forBalancer().Effective()
	wanted := set.Replicas
	add(ids.PlacementRange, ids.Span{}, d.deal(d.most(set.PlacementReplicas)), 0)
	hands := make([][]ids.NodeID, count+1)
	for i := range hands {
		if len(s.Data) > 0 { // it begins on the first nodes, as in a cluster that has grown
			d = s.newDealer()
		}
		hands[i] = d.deal(d.most(wanted))
	}
	if !s.Ranges.Scattered { // adjacent ranges share a copyset
		slices.SortFunc(hands, slices.Compare)
	}
	add(ids.SystemRange, ids.SystemSpan, hands[0], -1)
	start := ids.UserSpace.Start
	for i, end := range ends {
		add(ids.FirstUserRange+ids.RangeID(i), ids.Span{Start: start, End: end}, hands[i+1], leaderInRun(hands, i+1))
		start = end
	}
	s.nextRange = ids.FirstUserRange + ids.RangeID(count)
	s.index()
}

// leaderInRun returns which node of the i-th of the sorted hands leads it. Each leads an equal part of their run.
func leaderInRun(hands [][]ids.NodeID, i int) int {
	first := sort.Search(i, func(j int) bool { return slices.Equal(hands[j], hands[i]) })
	rest := sort.Search(len(hands)-i-1, func(j int) bool { return !slices.Equal(hands[i+1+j], hands[i]) })
	return (i - first) * len(hands[i]) / (i - first + 1 + rest)
}

// dealer assigns replicas to nodes round-robin, like dealing cards. All nodes get equally many replicas, and those of
// one range are in different failure domains.
type dealer struct {
	rng *rand.Rand // nil: the stacks are not shuffled, so the same few copysets recur
	// stacks are the nodes, grouped by the value of their first label. next is the position in each stack.
	stacks [][]ids.NodeID
	next   []int
	turn   int
	count  int
}

func (s *simulation) newDealer() *dealer {
	d := &dealer{}
	if s.Ranges.Scattered {
		d.rng = s.rng
	}
	at := map[string]int{}
	place := 0
	for _, g := range s.Nodes {
		for range g.Count {
			n := &s.cluster.Nodes[place]
			place++
			if g.Empty {
				continue
			}
			value := ""
			if len(g.Labels) > 0 {
				value = n.Labels[g.Labels[0].Name]
			}
			if _, ok := at[value]; !ok {
				at[value] = len(d.stacks)
				d.stacks = append(d.stacks, nil)
			}
			d.stacks[at[value]] = append(d.stacks[at[value]], n.ID)
			d.count++
		}
	}
	d.next = make([]int, len(d.stacks))
	return d
}

// most returns the largest odd replication factor that the nodes allow.
func (d *dealer) most(wanted int) int { return max((min(wanted, d.count)-1)|1, 1) }

// deal returns n different nodes. The stacks take turns, and a stack is shuffled when it is used up.
func (d *dealer) deal(n int) []ids.NodeID {
	hand := make([]ids.NodeID, 0, n)
	for len(hand) < n {
		i := d.turn % len(d.stacks)
		d.turn++
		stack := d.stacks[i]
		if d.next[i] == 0 && d.rng != nil {
			d.rng.Shuffle(len(stack), func(a, b int) { stack[a], stack[b] = stack[b], stack[a] })
		}
		card := stack[d.next[i]]
		d.next[i] = (d.next[i] + 1) % len(stack)
		if !slices.Contains(hand, card) {
			hand = append(hand, card)
		}
	}
	return hand
}
