package balancer

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A cluster is written in two short texts.
//
//	nodes   "a/z1 b/z1:draining c/z2:silent d:lost"   name, zone, and state
//	ranges  "a* b c d+ | a b* c? d-"                  a* leads, c? is behind; learners: d+ caught up, d- not
//
// The first range has the id 10.

func nodeID(name string) ids.NodeID {
	if name == "" {
		return 0
	}
	return ids.NodeID(name[0]-'a') + 10
}

func nodeName(id ids.NodeID) string { return string(rune('a' + id - 10)) }

func parseNodes(t *testing.T, text string) (nodes []Node) {
	t.Helper()
	for word := range strings.FieldsSeq(text) {
		word, wrong, _ := strings.Cut(word, ":")
		name, zone, _ := strings.Cut(word, "/")
		n := Node{ID: nodeID(name), Name: name, Live: true, CapacityBytes: 100 << 30, FreeBytes: 90 << 30}
		if zone != "" {
			n.Labels = map[string]string{"zone": zone}
		}
		switch wrong {
		case "":
		case "draining":
			n.State = Draining
		case "leaving":
			n.State = Leaving
		case "gone":
			n.State, n.Live, n.Silent = Gone, false, time.Hour
		case "silent":
			n.Live, n.Silent = false, time.Minute/2
		case "restarting":
			n.State, n.Live, n.Silent = Leaving, false, time.Minute/2
		case "lost":
			n.Live, n.Silent = false, time.Hour
		case "expected":
			n.State, n.Live, n.Expected = Draining, false, true
		case "full":
			n.FreeBytes = 9 << 30
		case "taking":
			n.Incoming = 100
		default:
			t.Fatalf("node %q: what is %q?", name, wrong)
		}
		nodes = append(nodes, n)
	}
	return nodes
}

func parseRanges(text string) (ranges []Range) {
	texts := strings.Split(text, "|")
	for i, text := range texts {
		d := &ids.Descriptor{ID: ids.RangeID(10 + i), Generation: 7, Span: ids.Span{Start: key(i), End: key(i + 1)}}
		if i == len(texts)-1 {
			d.Span.End = ids.UserSpace.End
		}
		r := Range{Desc: d, Bytes: 32 << 20}
		for word := range strings.FieldsSeq(text) {
			n := nodeID(word)
			learner := strings.ContainsAny(word, "+-")
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: n, Replica: ids.ReplicaID(len(d.Replicas) + 1), Learner: learner})
			if strings.HasSuffix(word, "*") {
				r.Leader = n
			}
			if !strings.ContainsAny(word, "?-") {
				r.CaughtUp = append(r.CaughtUp, n)
			}
		}
		ranges = append(ranges, r)
	}
	return ranges
}

func key(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "%06d", i)) }

func parseCluster(t *testing.T, nodes, ranges string) *Cluster {
	t.Helper()
	return &Cluster{Now: 100 * time.Hour, Nodes: parseNodes(t, nodes), Ranges: parseRanges(ranges)}
}

// script returns a plan in short form: "10 add d; 11 promote d -c".
func script(plan *Plan) string {
	var words []string
	for _, s := range plan.Steps {
		w := fmt.Sprintf("%d ", s.Range)
		switch s.Kind {
		case AddLearner:
			w += "add " + nodeName(s.Node)
		case Promote:
			w += "promote " + nodeName(s.Node)
		case RemoveReplica:
			w += "remove"
		case TransferLeader:
			w += "lead " + nodeName(s.Node)
		case Split:
			w += "split " + ids.KeyString(s.Key)
		case Merge:
			w += fmt.Sprintf("merge %d", s.Other)
		}
		if s.Remove != 0 {
			w += " -" + nodeName(s.Remove)
		}
		words = append(words, w)
	}
	return strings.Join(words, "; ")
}

// refusals returns all refusals in one text.
func refusals(plan *Plan) string {
	var all []string
	for _, r := range plan.Refusals {
		all = append(all, fmt.Sprintf("%s: range %d: node %s: %s", r.Scheduler, r.Range, nodeName(r.Node), r.Reason))
	}
	return strings.Join(all, "\n")
}

// check checks the rules that every single step has to keep, whichever scheduler planned it.
func check(c *Cluster, s Step) error {
	i := slices.IndexFunc(c.Ranges, func(r Range) bool { return r.Desc.ID == s.Range })
	if i < 0 {
		return fmt.Errorf("there is no such range")
	}
	r := &c.Ranges[i]
	live := func(id ids.NodeID) bool {
		at := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.ID == id })
		return at >= 0 && c.Nodes[at].Live
	}
	current := func(id ids.NodeID) bool { return live(id) && (id == r.Leader || slices.Contains(r.CaughtUp, id)) }
	switch {
	case r.Busy != "":
		return fmt.Errorf("it is busy: %s", r.Busy)
	case s.Generation != r.Desc.Generation:
		return fmt.Errorf("the generation is %d", r.Desc.Generation)
	case s.Reason == "" || s.Scheduler == "":
		return fmt.Errorf("nobody says why")
	case !live(r.Leader):
		return fmt.Errorf("no leader could do it")
	case s.Remove != 0 && s.Remove == r.Leader:
		return fmt.Errorf("it removes the leader")
	}
	switch s.Kind {
	case Split:
		if s.Range == ids.PlacementRange || !r.Desc.Span.Contains(s.Key) || string(s.Key) == string(r.Desc.Span.Start) {
			return fmt.Errorf("the key is not inside of %v", r.Desc.Span)
		}
		return nil
	case Merge:
		return checkMerge(c, i, s)
	case TransferLeader:
		if to, ok := r.Desc.On(s.Node); !ok || to.Learner || !current(s.Node) || s.Node == r.Leader {
			return fmt.Errorf("it can't lead")
		}
		return nil
	}
	after, err := s.Apply(r.Desc, 1<<40)
	if err != nil {
		return err
	}
	if s.Kind == AddLearner && !live(s.Node) {
		return fmt.Errorf("the node does not live")
	}
	voters, good := 0, 0
	for _, rep := range after.Replicas {
		if !rep.Learner {
			voters++
			good += b2i(current(rep.Node))
		}
	}
	if good < quorum(voters) && s.Kind != AddLearner {
		return fmt.Errorf("only %d of %d voters would be up to date", good, voters)
	}
	return after.Validate()
}

func checkMerge(c *Cluster, i int, s Step) error {
	if i+1 == len(c.Ranges) || c.Ranges[i+1].Desc.ID != s.Other {
		return fmt.Errorf("they are not neighbours")
	}
	l, r := c.Ranges[i].Desc, c.Ranges[i+1].Desc
	if len(l.Replicas) != len(r.Replicas) || r.Generation != s.OtherGeneration || l.Span.Start[0] != r.Span.Start[0] {
		return fmt.Errorf("%v and %v can't be one", l, r)
	}
	for _, rep := range l.Replicas {
		if other, ok := r.On(rep.Node); !ok || other.Learner || rep.Learner {
			return fmt.Errorf("%v is not where %v is", r, l)
		}
	}
	return nil
}
