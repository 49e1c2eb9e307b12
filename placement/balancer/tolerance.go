package balancer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Margin describes the failures that the cluster tolerates before a range loses quorum.
type Margin struct {
	// Nodes is the number of further node failures that every range tolerates. It is 0 if a range has already lost
	// quorum.
	Nodes int
	// Weakest are some of the ranges that lose their quorum if one more node fails. WeakestCount is the
	// number of all of them.
	Weakest      []ids.RangeID
	WeakestCount int
	// Lost is the number of ranges that have no quorum now.
	Lost int
	// Domains are the values of the labels over which replicas are spread, in the order of the labels.
	Domains []Domain
}

// Domain is the nodes with one value of a label. They may fail together.
type Domain struct {
	// A value that occurs in several wider domains is qualified with theirs: rack "a/r1" is in zone a.
	Label, Value string
	Nodes, Live  int
	// Ranges is the number of ranges that would lose quorum if the domain failed. 0 means that its loss is tolerated.
	Ranges int
}

// weakestMax bounds the weakest ranges that are listed.
const weakestMax = 5

// Tolerance computes the failures that the cluster tolerates. Unreachable and removed nodes count as failed, and
// so do replicas that are stopped, missing or unable to catch up.
func Tolerance(c *Cluster) *Margin {
	m := &Margin{Nodes: -1}
	t := newToleranceCount(c)
	for i := range c.Ranges {
		d := c.Ranges[i].Desc
		spare := t.spare(d, c.Ranges[i].Failed)
		switch {
		case spare < 0:
			m.Lost++
			continue
		case m.Nodes < 0 || spare < m.Nodes:
			m.Nodes, m.Weakest, m.WeakestCount = spare, m.Weakest[:0], 0
		}
		if spare == m.Nodes {
			m.WeakestCount++
			if len(m.Weakest) < weakestMax {
				m.Weakest = append(m.Weakest, d.ID)
			}
		}
		t.countDomains(spare)
	}
	m.Nodes = max(m.Nodes, 0)
	if m.Lost > 0 && m.Nodes > 0 {
		m.Nodes, m.Weakest, m.WeakestCount = 0, nil, 0
	}
	m.Domains = t.list()
	return m
}

// String describes the margin in a line or two.
func (m *Margin) String() string {
	var b strings.Builder
	switch {
	case m.Lost > 0 && m.WeakestCount == 0:
		b.WriteString("tolerates no node failures")
	case m.Nodes == 0:
		fmt.Fprintf(&b, "tolerates no node failures: %d ranges would lose quorum", m.WeakestCount)
	case m.Nodes == 1:
		b.WriteString("tolerates 1 node failure")
	default:
		fmt.Fprintf(&b, "tolerates %d node failures", m.Nodes)
	}
	if m.Lost > 0 {
		fmt.Fprintf(&b, "; %d ranges have lost quorum", m.Lost)
	}
	var may, mayNot []string
	for _, d := range m.Domains {
		if d.Ranges == 0 {
			may = append(may, d.Label+" "+d.Value)
		} else {
			mayNot = append(mayNot, fmt.Sprintf("%s %s (%d ranges)", d.Label, d.Value, d.Ranges))
		}
	}
	if len(may) > 0 {
		fmt.Fprintf(&b, "; tolerates the loss of: %s", humanize.FirstOf(may, domainsListed))
	}
	if len(mayNot) > 0 {
		fmt.Fprintf(&b, "; does not tolerate the loss of: %s", humanize.FirstOf(mayNot, domainsListed))
	}
	return b.String()
}

// domainsListed limits the failure domains that a description names.
const domainsListed = 8

// toleranceCount counts, for each domain, the ranges that need it.
type toleranceCount struct {
	live map[ids.NodeID]bool
	// of has the domains of a node, as indexes in domains.
	of      map[ids.NodeID][]int
	domains []Domain
	// hit is the number of live voters in each domain, for the present range. Only the domains in touched are
	// not 0.
	hit     []int
	touched []int
}

func newToleranceCount(c *Cluster) *toleranceCount {
	t := &toleranceCount{live: map[ids.NodeID]bool{}, of: map[ids.NodeID][]int{}}
	for i := range c.Nodes {
		t.live[c.Nodes[i].ID] = c.Nodes[i].Live && c.Nodes[i].State != Gone
	}
	paths := make([]string, len(c.Nodes)) // the values of the wider labels
	for _, label := range c.Settings.withDefaults().SpreadBy {
		t.addDomains(c.Nodes, label, paths)
	}
	t.hit = make([]int, len(t.domains))
	return t
}

// addDomains adds the domains of a label, and appends each node's value to its path.
func (t *toleranceCount) addDomains(nodes []Node, label string, paths []string) {
	byPath, uses := map[string]int{}, map[string]int{}
	for i := range nodes {
		n := &nodes[i]
		value := n.Labels[label]
		if value == "" || n.State == Gone || n.Expected || ids.IsLearner(n.Labels) {
			continue
		}
		paths[i] += "/" + value
		at, ok := byPath[paths[i]]
		if !ok {
			at = len(t.domains)
			byPath[paths[i]] = at
			uses[value]++
			t.domains = append(t.domains, Domain{Label: label, Value: value})
		}
		t.domains[at].Nodes++
		t.domains[at].Live += b2i(n.Live)
		t.of[n.ID] = append(t.of[n.ID], at)
	}
	for path, at := range byPath {
		if d := &t.domains[at]; uses[d.Value] > 1 {
			d.Value = path[1:]
		}
	}
}

// spare returns the number of live voters that a range has beyond its quorum. It records their domains.
func (t *toleranceCount) spare(d *ids.Descriptor, failed inventory.Failures) int {
	for _, at := range t.touched {
		t.hit[at] = 0
	}
	t.touched = t.touched[:0]
	live := func(n ids.NodeID) bool { return t.live[n] && !failed.On(n) }
	spare, after := Spare(d, live)
	for _, r := range d.Replicas {
		if r.Learner || r.Leaving || !live(r.Node) {
			continue
		}
		for _, at := range t.of[r.Node] {
			if t.hit[at] == 0 {
				t.touched = append(t.touched, at)
			}
			t.hit[at]++
		}
	}
	return max(spare, min(after, 0)) // the pessimistic assumption is no reason to report a range as lost
}

// Spare returns the number of live voters that a range has beyond its quorum. after is that number once the change in
// flight is complete.
//
// In a joint configuration, the range needs a quorum of the old voters too. The descriptor does not show which of the
// new voters are also old ones, so Spare assumes the worst.
func Spare(d *ids.Descriptor, live func(ids.NodeID) bool) (spare, after int) {
	voters, up, leaving, leavingUp := 0, 0, 0, 0
	for _, r := range d.Replicas {
		switch {
		case r.Learner:
		case r.Leaving:
			leaving++
			leavingUp += b2i(live(r.Node))
		default:
			voters++
			up += b2i(live(r.Node))
		}
	}
	after = up - quorum(voters)
	if leaving == 0 {
		return after, after
	}
	return min(after, max(up-1, 0)+leavingUp-quorum(voters-1+leaving)), after
}

// countDomains counts the range of the last call of spare in each domain that it needs for its quorum.
func (t *toleranceCount) countDomains(spare int) {
	for _, at := range t.touched {
		if t.hit[at] > spare {
			t.domains[at].Ranges++
		}
	}
}

func (t *toleranceCount) list() []Domain {
	order := map[string]int{}
	for _, d := range t.domains {
		if _, ok := order[d.Label]; !ok {
			order[d.Label] = len(order)
		}
	}
	slices.SortFunc(t.domains, func(a, b Domain) int {
		return cmp.Or(cmp.Compare(order[a.Label], order[b.Label]), cmp.Compare(a.Value, b.Value))
	})
	return t.domains
}

// FatalPairs returns the number of node pairs whose joint loss would cost some range its quorum, and the number
// of all pairs. It rates the placement of replicas, so it assumes that all other nodes are up.
func FatalPairs(c *Cluster) (fatal, all int) {
	index := make(map[ids.NodeID]int, len(c.Nodes))
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State != Gone && !n.Expected && !ids.IsLearner(n.Labels) {
			index[n.ID] = len(index)
		}
	}
	nodes := len(index)
	alone, together := make([]bool, nodes), make([]bool, nodes*nodes)
	var voters []int
	for i := range c.Ranges {
		voters = voters[:0]
		total := 0
		for _, r := range c.Ranges[i].Desc.Replicas {
			if r.Learner || r.Leaving {
				continue
			}
			total++
			if n, ok := index[r.Node]; ok {
				voters = append(voters, n)
			}
		}
		spare := len(voters) - quorum(total)
		for j, a := range voters {
			alone[a] = alone[a] || spare < 1
			for _, b := range voters[:j] {
				if spare < 2 {
					together[max(a, b)*nodes+min(a, b)] = true
				}
			}
		}
	}
	for a := range nodes {
		for b := range a {
			fatal += b2i(alone[a] || alone[b] || together[a*nodes+b])
		}
	}
	return fatal, nodes * (nodes - 1) / 2
}

func quorum(voters int) int { return voters/2 + 1 }
