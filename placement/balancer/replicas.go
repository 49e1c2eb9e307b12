package balancer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// sizesSeconds is how long a new placement leader watches the sizes of ranges before it balances bytes. Until it has seen a
// compaction, it cannot tell history from data. Kubernetes compacts every five minutes.
var sizesSeconds = threshold.New("balancer.sizesSeconds", 600, 1)

// balanceReplicas balances bytes over the nodes. Their numbers of replicas are balanced already, by balanceCounts.
func (p *Planner) balanceReplicas() {
	p.fillLearnerNodes()
	if slices.ContainsFunc(p.pools.all, p.ledger.limited) {
		p.draft.refuse(-1, -1, "there are too few nodes for the replication factor: add nodes")
	}
	if p.unmeasured() {
		return
	}
	wait := ""
	if p.draft.plan.awaitsRelief {
		wait = awaitingRelief
	} else if p.c.HotSince != nil && p.c.Now-p.usage.trends.Since < seconds(sizesSeconds) {
		wait = "waiting until the placement leader has watched its bytes for " + humanize.Duration(seconds(sizesSeconds))
	}
	for _, o := range p.pools.all {
		if o.pairs != nil {
			b := balance{
				usage: &p.usage, draft: &p.draft, sizeMin: min(1/p.ledger.mean[byCount], p.set.Tolerance) / 4,
				exchanger: p.exchanger(o, func(i int32) float64 { return p.ledger.sizes(&p.ranges[i])[byBytes] }),
			}
			m := p.layout.bytesOf(o)
			b.mean = m.Mean()
			b.run(wait)
		}
	}
}

// balance evens out bytes by exchanges. An exchange must narrow a difference that is larger than the tolerance, and lower
// the sum of squares of the nodes' levels by more than its reverse could. So no two exchanges undo each other, and at some
// point there are none left.
type balance struct {
	exchanger
	usage *usage
	draft *draft
	// mean is the level of balanced nodes, and sizeMin the least that an exchange must shift.
	mean, sizeMin float64
}

// bytesTolerance returns the accepted distance of a node's level from the mean.
func (l *ledger) bytesTolerance() float64 {
	return max(l.set.Tolerance, float64(l.bytesSlack())/l.mean[byBytes])
}

// bytesSlack returns by how many bytes a node may be off its share in any case. That is a full range, by which nodes with
// even counts are off whenever ranges grow and split. A layout of large ranges may leave it off by another one.
func (l *ledger) bytesSlack() uint64 { return uint64(1+b2i(l.set.OnDemand)) * l.rangeLimit }

// run queues exchanges, unless there is a reason to wait.
func (b *balance) run(wait string) {
	var sources []int32
	for n := range int32(len(b.ledger.nodes)) {
		switch {
		case b.ledger.nodes[n].condition != healthy || b.pool.quota[n] == 0 || len(b.targets(n, 1)) == 0:
		case wait != "":
			b.draft.refuse(-1, n, wait)
		default:
			sources = append(sources, n)
		}
	}
	if len(sources) > 0 {
		b.sample(func(int32) bool { return false })
		b.each(sources, b.ledger.bytesLevel, b.relieve)
	}
}

// bytesLevel returns the bytes of a node, relative to its quota of replicas. Both leave out linked ranges.
func (l *ledger) bytesLevel(n int32) float64 {
	a := &l.nodes[n]
	return l.weight(n) * (a.held[byBytes] - a.linkedBytes) / l.mean[byBytes]
}

// weight scales a node's holdings by its quota, so that nodes with different disks are comparable.
func (l *ledger) weight(n int32) float64 { return l.mean[byCount] / l.nodes[n].quota }

// targets returns the emptiest nodes that are more than the tolerance below a node. One of the two must also be that far
// from the mean.
func (b *balance) targets(from int32, most int) []int32 {
	tolerance := b.ledger.bytesTolerance()
	if b.ledger.bytesLevel(from) <= b.mean+tolerance {
		return b.emptiest(b.ledger.bytesLevel, min(b.ledger.bytesLevel(from), b.mean)-tolerance, most)
	}
	return b.emptiest(b.ledger.bytesLevel, b.ledger.bytesLevel(from)-tolerance, most)
}

// candidates returns ranges of a node that have at least a size, from the largest to the smallest.
func (b *balance) candidates(n int32, sizeMin float64) (picked []candidate) {
	sample := b.remaining(n)
	for len(sample) > 0 && b.size(sample[len(sample)-1]) < sizeMin {
		sample = sample[:len(sample)-1]
	}
	tries := min(len(sample), triesMax)
	for t := range tries {
		i := b.endOfRun(sample[t*(len(sample)-1)/max(tries-1, 1):], len(sample)/tries)
		picked = append(picked, candidate{i, b.queue.finalNodes(i, nil)})
	}
	return picked
}

// endOfRun returns the first of the sorted ranges, unless one of the next few is nearly as large and at the end of a run.
func (b *balance) endOfRun(sorted []int32, few int) int32 {
	for _, i := range sorted[:min(len(sorted), few, sampleMax/triesMax)] {
		var buf [8]int32
		if clearlyMore*b.size(i) >= b.size(sorted[0]) && b.queue.neighborsOn(i, b.queue.finalNodes(i, buf[:0])) == 1 {
			return i
		}
	}
	return sorted[0]
}

// relieve queues the best exchange that lowers a node's level, and reports whether there is one.
func (b *balance) relieve(from int32) bool {
	targets := b.targets(from, targetsMax)
	if len(targets) == 0 {
		return false
	}
	var best exchange
	own, consider := b.candidates(from, b.sizeMin), func(e exchange) { b.consider(&best, e) }
	for _, target := range targets {
		for _, other := range b.candidates(target, 0) {
			b.trySet(from, target, own, other, consider)
		}
	}
	if best.worth == 0 {
		for _, target := range b.targets(from, 4*targetsMax) {
			b.tryReplica(from, target, own, alone, consider)
		}
	}
	if best.worth == 0 {
		b.draft.refuse(-1, from, "it has more bytes per replica than other nodes, but its ranges "+
			"are busy, changed recently, or have no better place now")
		return false
	}
	reason := "shifts bytes from " + b.ledger.nodes[from].title() + " to " + b.ledger.nodes[best.target].title()
	b.queueExchange(best, Move{Scheduler: Replicas, Reason: reason, optional: true}, "makes room for a range with more bytes")
	return true
}

// consider replaces the best exchange by another one if that is allowed and worth more.
func (b *balance) consider(best *exchange, e exchange) {
	shifted, copies := b.size(e.i), len(e.to)-copyset.Overlap(e.home, e.to)
	if e.swaps() {
		shifted, copies = shifted-b.size(e.back.i), 2*copies
	}
	if shifted < b.sizeMin {
		return
	}
	e.worth = b.gain(&e, shifted) / float64(copies)
	if e.worth > best.worth {
		e.worth /= float64(1 + max(b.breaks(&e), 0))
	}
	if e.worth > best.worth && b.carries(e.i, e.home, e.to) && (!e.swaps() || b.carries(e.back.i, e.to, e.home)) && b.permits(&e) {
		*best = e
	}
}

// carries reports whether range i can move for its bytes without giving its new nodes a need for relief.
func (b *balance) carries(i int32, from, to []int32) bool {
	u, work := b.usage, b.survey.ranges[i].peakWork()
	return !slices.ContainsFunc(to, func(n int32) bool {
		return !slices.Contains(from, n) && work*u.scale[n] >= hotSizeMin && !u.hasRoom(n, work)
	})
}

// breaks returns how many boundaries between runs an exchange adds. A range on its own counts as the end of a run, or
// the same few would move again and again.
func (b *balance) breaks(e *exchange) int {
	added := max(b.queue.neighborsOn(e.i, e.home), 1) - b.queue.neighborsOn(e.i, e.to)
	if e.swaps() {
		added += max(b.queue.neighborsOn(e.back.i, e.to), 1) - b.queue.neighborsOn(e.back.i, e.home)
	}
	return added
}

// gain returns how much an exchange lowers the sum of squares of the levels. An exchange whose reverse would be about as
// good gains nothing.
func (b *balance) gain(e *exchange, shifted float64) (sum float64) {
	add := func(nodes, except []int32, sign float64) {
		for _, n := range nodes {
			if !slices.Contains(except, n) {
				sum += shifted * (2*sign*b.ledger.bytesLevel(n) - clearlyMore*b.ledger.weight(n)*shifted)
			}
		}
	}
	add(e.home, e.to, 1)
	add(e.to, e.home, -1)
	return sum
}
