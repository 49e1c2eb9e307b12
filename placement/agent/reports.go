package agent

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// reportEvery is the interval between reports to the placement leader. Every wholeEvery-th one is a full report, which
// lists all ranges.
const (
	reportEvery = 2 * time.Second
	wholeEvery  = 30
)

// reporter builds a node's reports: the size and load of each range that it leads. Idle ranges appear only in full
// reports, so they cost nothing otherwise.
type reporter struct {
	a       *Agent
	seen    map[ids.RangeID]*observed
	seeding bool      // the next report is early only because ranges are being moved
	limited bool      // or only because the node needs a larger share of a rate quota
	scanned time.Time // when a report last visited all ranges led here
	filling bool      // the last report came early because of heavy writes
	full    bool      // the node was full at the last report
	// Above this size and this load, the placement leader wants to know where a range can be split.
	splitBytes uint64
	splitLoad  float64
	growth     growth
	refreshes  int // of stored sizes, in this report
	// bySaturation is set if splitLoad is only a default, and this node can measure its saturation instead.
	bySaturation bool
	divisions    map[uint64]uint32 // the pieces that placement wants, by range
}

// observed is the state of a range led here at the last report.
type observed struct {
	writeRate, readRate smoothed
	meter               costMeter
	division            division

	at            time.Time
	writes, reads int64
	leases        int64
	term          uint64
	generation    ids.Generation
	busy          bool         // the range had load
	near          []ids.NodeID // nodes whose replicas were up to date, as reported
	bytes         uint64       // as reported
	measured      bool
	size          storedSize
	stored        uint64 // as reported
	splitKey      []byte
	// The range's quota usage, as reported. It is unknown while it is being counted.
	quotas        []*pontoonpb.QuotaUse
	quotasUnknown bool
}

func newReporter(a *Agent) *reporter {
	return &reporter{a: a, seen: map[ids.RangeID]*observed{}, splitBytes: 256 << 20, splitLoad: 10_000}
}

// runReports tells the placement leader the state of this node. The placement leader uses it to plan splits
// and moves.
func (a *Agent) runReports(ctx context.Context) {
	a.CheckSpace() // the replicas are loaded now, so their cost of deletion is known
	r := newReporter(a)
	soon := false // send a full report at once, because the placement leader has asked for one
	for round := 0; soon || r.awaitReport(ctx); round++ {
		whole := round%wholeEvery == 0
		if round > 0 && r.partial() {
			round-- // a partial report does not count towards the next full one
			whole = false
		}
		m := r.report(whole)
		soon = false
		attempt, cancel := context.WithTimeout(ctx, 2*reportEvery)
		sent := time.Now()
		reply, err := a.placement.Report(attempt, m)
		cancel()
		if err != nil {
			a.log.Debug("failed to send a report to the placement leader", zap.Error(err))
			a.deps.Adoptions.CheckQuorum()
			round = -1
			continue
		}
		if reply.Whole {
			soon, round = !m.Whole, -1
		}
		a.alarms.setFull(reply.Full, reply.Listening)
		a.deps.Adoptions.Update(reply.Settings, sent)
		a.takeVerdicts(reply)
		a.upgradeEngine()
		a.deps.Quotas.Update(reply)
		if !r.partial() {
			a.prepareQuotas()
		}
		r.splitBytes, r.splitLoad = reply.SplitBytes, reply.SplitLoad
		r.bySaturation, r.divisions = reply.SplitLoadDefault && m.Cpus > 0, reply.Divide
		for _, id := range reply.Wanted {
			if s, ok := a.ranges.Status(ids.RangeID(id)); ok {
				a.descriptions.add(s.Descriptor)
			}
		}
	}
}

func (r *reporter) report(whole bool) *pontoonpb.NodeReport {
	a := r.a
	m := &pontoonpb.NodeReport{
		Node: uint64(a.node), Whole: whole, Version: a.cfg.Version, Features: a.cfg.Features,
	}
	a.reportSpace(m)
	r.full = m.Full
	m.Quotas, m.QuotaDigest = a.quotaDemand(), a.deps.Quotas.Digest()
	r.refreshes = 0
	r.figures(m)
	a.measurements(m)
	for id, reads := range a.engine.Reads.TakeCold() {
		if o := r.seen[id]; o != nil {
			o.meter.coldReads += reads
		}
	}
	// Reports come ten times as often while ranges are being moved. Those in between visit only these ranges.
	visit := a.leadership.touchedWithin(2 * reportEvery)
	if whole || !r.partial() {
		visit, r.scanned = append(a.leadership.led(), slices.Collect(maps.Keys(r.seen))...), time.Now()
		slices.Sort(visit)
		m.WriteSamples = a.writeSamples()
	}
	for _, id := range slices.Compact(visit) {
		if s, here := a.ranges.Status(id); here && s.Raft.Role == multiraft.Leader {
			if p := r.describe(&s, whole); p != nil {
				m.Ranges = append(m.Ranges, p)
			}
		} else if r.seen[id] != nil {
			delete(r.seen, id)
			a.ranges.LoadSampler(id).Restart(0)
			m.Left = append(m.Left, uint64(id))
		}
	}
	return m
}

// partial reports whether the next report may leave out the ranges that are not being moved.
func (r *reporter) partial() bool {
	return (r.seeding || r.limited) && time.Since(r.scanned) < reportEvery
}

// smoothed is a rate without its jitter. A busy range responds in bursts, so consecutive seconds differ by more than
// the balancer tolerates, and a saturated cluster would move replicas because of that.
type smoothed float64

// add takes a sample and returns the rate. A sample that has halved or doubled is a real change, and applies
// immediately.
func (s *smoothed) add(sample float64) float64 {
	if old := float64(*s); sample > old/2 && sample < 2*old {
		sample = old + (sample-old)/4
	}
	*s = smoothed(sample)
	return sample
}

// describe returns the report on a range. If nothing has changed since the last report, it returns nil,
// unless all is set.
func (r *reporter) describe(s *rangegroup.Status, all bool) *pontoonpb.RangeReport {
	now, id := time.Now(), s.Descriptor.ID
	o := r.seen[id]
	if o == nil {
		o = &observed{at: now.Add(-reportEvery), writes: s.Writes, reads: s.Reads}
		r.seen[id] = o
	}
	span := max(now.Sub(o.at).Seconds(), 0.001)
	writes, reads := float64(s.Writes-o.writes)/span, float64(s.Reads-o.reads)/span
	changed := o.term != s.Raft.Term || o.generation != s.Descriptor.Generation || changing(s.Descriptor)
	o.meter.update(now, s)
	busy := writes+reads > 0 || o.meter.cost > 0 || o.division.pieces > 0
	near := o.near
	// The last list of up-to-date replicas may predate a move, and have the right length but the wrong nodes.
	lacks := func(rep ids.ReplicaDesc) bool { return !slices.Contains(near, rep.Node) }
	if all || busy || changed || slices.ContainsFunc(s.Descriptor.Replicas, lacks) {
		near = r.a.ranges.CaughtUp(id) // a new leader learns only after a moment which replicas are up to date
	}
	size := r.a.ranges.DataSize(id)
	splitKey := r.splitKey(s, size)
	if s.LeasedBytes < 0 && size.Bytes > balancer.LeasedBytesMax {
		size.Measured = false // or placement might merge it before its leased keys are counted
	}
	stored := r.storedBytes(&o.size, s.Descriptor, size)
	quotasChanged := o.measureQuotas(r.a.ranges, id)
	resized := size.Bytes != o.bytes || size.Measured != o.measured || stored != o.stored
	contentChanged := resized || quotasChanged || s.Leases != o.leases
	splitKeyChanged := !bytes.Equal(splitKey, o.splitKey)
	groupChanged := changed || !slices.Equal(near, o.near)
	loadChanged := busy || o.busy // the first report after the load has ended says so
	news := contentChanged || splitKeyChanged || groupChanged || loadChanged
	if !news && !all {
		o.at = now
		return nil
	}
	o.at, o.writes, o.reads, o.busy = now, s.Writes, s.Reads, busy
	o.term, o.generation = s.Raft.Term, s.Descriptor.Generation
	p := &pontoonpb.RangeReport{
		RangeId: uint64(id), Term: s.Raft.Term, Generation: uint64(s.Descriptor.Generation),
		Writes: o.writeRate.add(writes), Reads: o.readRate.add(reads), Quotas: o.quotas, QuotasUnknown: o.quotasUnknown,
		Bytes: size.Bytes, Unmeasured: !size.Measured, Cost: float64(o.meter.cost), Worker: o.meter.worker,
		History: size.History, LeasedBytes: uint64(max(s.LeasedBytes, 0)), StoredBytes: stored,
	}
	p.DeletionBytes = r.deletionBytes(&o.size, size, p.LeasedBytes, stored)
	o.stored = stored
	r.describeSplit(p, s, splitKey)
	if splitKey != nil {
		p.Cuts = cutsToProto(size.Cuts)
	}
	o.near, o.leases, o.bytes, o.measured, o.splitKey = near, s.Leases, size.Bytes, size.Measured, splitKey
	for _, node := range near { // every report replaces the last one, so each has this list
		p.CaughtUp = append(p.CaughtUp, uint64(node))
	}
	return p
}

// leases returns the number of leases in a range. A new leader knows it only once it serves. Until then the stored
// records are counted, or placement would take the range for empty and merge it.
func (r *reporter) leases(s *rangegroup.Status) uint64 {
	unknown := s.Leases == 0 && !s.LeasesKnown
	if unknown && ids.SystemSpan.Covers(s.Descriptor.Span) {
		if stored, err := r.a.ranges.FindSplitKey(s.Descriptor.ID); err == nil {
			return uint64(stored.Keys)
		}
	}
	return uint64(s.Leases)
}

// describeSplit reports a split key: by load if the range is busy, and otherwise by size.
func (r *reporter) describeSplit(p *pontoonpb.RangeReport, s *rangegroup.Status, bySize []byte) {
	p.Leases = r.leases(s)
	r.divide(&r.seen[s.Descriptor.ID].division, p, s)
	if p.Writes+p.Reads > r.splitLoad && !r.bySaturation {
		p.SplitKey, p.HotKey = r.a.ranges.LoadSplitKey(s.Descriptor.ID)
	}
	if p.SplitKey == nil {
		p.SplitKey = bySize
	}
}

// changing reports whether the replicas of a range are being changed.
func changing(d *ids.Descriptor) bool {
	return slices.ContainsFunc(d.Replicas, func(r ids.ReplicaDesc) bool { return r.Learner || r.Leaving })
}
