package balancer

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// describeLink returns the lines of Explain about the writes that cross, or would cross, boundaries in range i.
func (p *Planner) describeLink(i int32) []string {
	const crosses = "%s of the writes cross even the best boundary near the middle"
	k := p.survey.linkOf(i)
	if k == nil {
		if cheapest, known := p.ledger.links.Cheapest[p.ranges[i].Desc.ID]; known {
			return []string{fmt.Sprintf("its keys are not linked: %s of its writes would cross a split", percent(cheapest.Share))}
		}
		return nil
	}
	if k.single() {
		lines := []string{
			fmt.Sprintf("its keys are linked: "+crosses, percent(k.Share())),
			"so it is not split for a node's share or for a hot node; a split for its size would make those writes cross-range Txns",
		}
		keptAfter := int(k.to) < len(p.ranges) && p.ranges[k.to].Kept
		if p.ranges[i].Kept || keptAfter {
			lines = append(lines, "an operator has set one of its boundaries, which stays whatever crosses it, until pontoon range merge removes it")
		}
		return lines
	}
	finding := fmt.Sprintf("it is one of %d ranges with %s of linked keys: "+crosses, k.to-k.from, humanize.Bytes(k.whole.live), percent(k.Share()))
	if k.apart != "" {
		return []string{finding, "the ranges are not merged for these writes, because " + k.apart}
	}
	when := "as soon as all of them are healthy, and no learner member has a copy"
	if wait := p.survey.untilMerge(k); wait > 0 {
		when = "in " + humanize.Duration(wait)
	}
	return []string{finding, fmt.Sprintf("the ranges merge on %s %s", p.ledger.titles(k.home), when)}
}

// describeLinkedShare returns the line of ExplainNode about the data that shares leave out.
func (p *Planner) describeLinkedShare(n int32) []string {
	var total float64
	for i, f := range p.survey.marks {
		if f&linked != 0 && !p.survey.pools[i].bars(n) {
			total += p.ranges[i].settledBytes()
		}
	}
	if total == 0 {
		return nil
	}
	held := "none"
	if bytes := p.ledger.nodes[n].linkedBytes; bytes >= 1 {
		held = humanize.Bytes(uint64(bytes))
	}
	return []string{fmt.Sprintf("linked keys: it holds %s of their %s; they are not split to give a node its share, because Txns across ranges are slower",
		held, humanize.Bytes(uint64(total)))}
}
