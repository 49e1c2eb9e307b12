package overview

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// degraded adds the slow nodes and the broken links between live nodes.
func (p *problems) degraded() {
	links, visited := 0, map[ids.NodeID]bool{}
	for i := range p.Cluster.Nodes {
		from := p.Cluster.Nodes[i].ID
		if !p.held[from].live {
			continue
		}
		visited[from] = true
		if why := p.Nodes[i].Slow; why != "" {
			p.slow(from, why)
		}
		for _, l := range p.Broken[from] {
			to := ids.NodeID(l.Node)
			both := slices.ContainsFunc(p.Broken[to], func(back *pontoonpb.LinkReport) bool {
				return back.Node == uint64(from) && (back.Via == 0) == (l.Via == 0)
			})
			if held := p.held[to]; held == nil || !held.live || both && visited[to] {
				continue
			}
			if links++; links <= nodesNamed {
				p.link(from, l, both)
			}
		}
	}
	if links > nodesNamed {
		p.add(summary(problem.LinkBroken, humanize.Number(links-nodesNamed)+" more links are broken"))
	}
}

// brokenLinks returns a node's broken links to live nodes. A link to an unreachable node is no separate fault.
func (s *State) brokenLinks(from ids.NodeID) (out []*pontoonpb.LinkReport) {
	for _, l := range s.Broken[from] {
		if to := s.view().held[ids.NodeID(l.Node)]; to != nil && to.live {
			out = append(out, l)
		}
	}
	return out
}

func (p *problems) link(from ids.NodeID, l *pontoonpb.LinkReport, both bool) {
	a, b := p.name(from), p.name(ids.NodeID(l.Node))
	text := fmt.Sprintf("the link from %s to %s is broken", a, b)
	if both {
		text = fmt.Sprintf("the link between %s and %s is broken", a, b)
	}
	if l.Via != 0 {
		text += ": traffic is relayed through " + p.name(ids.NodeID(l.Via))
	} else {
		text += ", and no relay is available"
	}
	m := problem.LinkBroken.On(from, text, "NODE", a, "PEER", b)
	m.SinceMs = l.BrokenMs
	m.Severe = l.Via == 0 && (p.held[ids.NodeID(l.Node)].leaders > 0 || both && p.held[from].leaders > 0)
	explainLink(m, a, l.Error)
	p.add(m)
}

func (p *problems) slow(n ids.NodeID, why string) {
	leads := "it leads no ranges"
	if led := p.held[n].leaders; led > 0 {
		leads = "it still leads " + humanize.GroupedCount(led, "range")
	}
	p.add(problem.NodeSlow.On(n, fmt.Sprintf("%s is slow: %s; %s", p.name(n), why, leads)))
}
