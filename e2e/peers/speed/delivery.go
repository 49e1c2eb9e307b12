package main

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

const (
	delayGoal = 2 // the p99 delay of events, as a multiple of the p99 latency of puts
	// A watcher that starts lateRevisions behind must be synced within lateGoal.
	lateRevisions, lateGoal = 20_000, 15 * time.Second
	lateMax                 = 25 * time.Second // then the run gives up on it
	drainMax                = 10 * time.Second // for watchers to receive what was put before
	// failedMax is the share of puts that may fail. A few time out when a leader moves between slow nodes.
	failedMax = 0.01
)

// watches measures how a large cluster serves watchers: those of a busy prefix, and many that resume at once.
func watches(o *options) (figures []*figure, err error) {
	if err := o.checkOnly("live", "resume"); err != nil {
		return nil, err
	}
	var groups cgroups
	if o.selected("live") {
		if groups, err = o.prepareQuotas(); err != nil {
			return nil, err
		}
	}
	for range o.rounds {
		if o.selected("live") {
			for _, ranges := range o.rangeCounts {
				figures = mergeRound(figures, o.liveWatchers(groups, ranges))
				check(o.write(figures)) // so that an interrupted run keeps its results
			}
		}
		if o.selected("resume") {
			figures = mergeRound(figures, o.resumingWatchers())
		}
	}
	return figures, nil
}

// liveWatchers finds the peak rate of watched updates on throttled nodes, and measures delivery at half of it.
func (o *options) liveWatchers(groups cgroups, ranges int) []*figure {
	name := fmt.Sprintf("%d nodes with %d ranges", o.nodes, ranges)
	t := must(o.startThrottled(groups, setup{name: name, store: "pontoon", nodes: o.nodes, ranges: ranges}))
	defer t.stop()
	watched := newAudience(kubeWatchers, loadPrefix)
	puts, watchers := watched[0], watched[0].watchers
	t.preload(max(o.keys, lateRevisions), func(i int) string { return o.distribution.key(i % o.keys) }, puts.put)
	updates := job{request: puts.put, key: o.distribution.among(o.keys)}
	watched.start(t.cluster)
	for _, w := range watchers {
		defer w.stop()
	}
	t.throttle()
	full := t.phase(updates, o.clients*o.nodes)
	t.traffic.begin(full, o.warm)
	t.settle(time.Now(), &full.done)
	peak := t.measure("peak of watched updates", full, watched)
	if peak.perSecond == 0 {
		return []*figure{{
			Name: fmt.Sprintf("%d ranges: peak of watched updates", ranges), Unit: "/s", A: []float64{0}, B: []float64{0},
			Invalid: "a watcher received nothing",
		}}
	}

	half := t.phase(updates, full.callers)
	half.perSecond = peak.perSecond / 2
	t.traffic.change(half)
	time.Sleep(2 * o.warm) // the requests of the peak are answered
	awaitAcks(watchers, puts.sorted())
	began, done := time.Now(), half.done.Load()
	used, seconds := t.observe(func() { time.Sleep(o.duration(2 * o.window())) })
	ended, rate := time.Now(), float64(half.done.Load()-done)/seconds
	late, lateTook := t.lateWatcher(watchers, puts.sorted())
	t.traffic.stop()

	acks, all := puts.sorted(), append(slices.Clone(watchers), late)
	awaitAcks(all, acks)
	complete := completeness(all, acks)
	delay := eventDelay(watchers, acks, began, ended)
	delay.Note = fmt.Sprintf("%.0f puts/s of a peak of %.0f; %v", rate, peak.perSecond, used)
	synced := &figure{Name: "a watcher 20,000 revisions behind is synced", Unit: "s", Goal: 1, Less: true}
	synced.add(lateTook.Seconds(), lateGoal.Seconds())
	if lateTook >= lateMax {
		synced.Note = "it was still behind"
	}
	invalid := peak.shortfall(o.distribution.skewed || ranges < o.nodes, o.quota)
	if peak.failed > failedMax {
		invalid = fmt.Sprintf("%.0f%% of the puts failed at the peak", 100*peak.failed)
	}
	if rate < 0.9*half.perSecond {
		invalid = fmt.Sprintf("only %.0f of %.0f puts/s succeeded", rate, half.perSecond)
	}
	delay.Invalid, synced.Invalid = invalid, invalid
	figures := []*figure{complete, delay, synced}
	for _, f := range figures {
		t.logf("%s: %s %s, compared with %s", f.Name, number(f.A[0]), f.Unit, number(f.B[0]))
		f.Name, f.ByMedian = fmt.Sprintf("%d ranges: %s", ranges, f.Name), true
	}
	return figures
}

// awaitAcks gives watchers some time to reach the last of the puts.
func awaitAcks(watchers []*watcher, acks []ack) {
	await(drainMax, func() bool { return slowest(watchers) >= acks[len(acks)-1].revision })
}

// lateWatcher starts a watcher lateRevisions puts in the past, at a node without one if there is such a node. It is
// synced when it has passed its own start and is level with the slowest of the live watchers.
func (t *throttled) lateWatcher(live []*watcher, acks []ack) (*watcher, time.Duration) {
	began := time.Now()
	w := startWatcher(t.dial(len(live)), loadPrefix, acks[len(acks)-lateRevisions].revision)
	await(lateMax, func() bool {
		_, reached := w.progress()
		return reached >= max(acks[len(acks)-1].revision, slowest(live))
	})
	return w, time.Since(began)
}

// completeness stops the watchers, and compares the events that they received with those that were due.
func completeness(watchers []*watcher, acks []ack) *figure {
	f := &figure{Name: "events that arrived, of those due", Goal: 1}
	var arrived, due float64
	for _, w := range watchers {
		w.stop()
		if err := w.verify(acks); err != nil {
			f.Invalid = err.Error()
		}
		for _, a := range acks {
			if a.revision >= w.from {
				due++
				if _, ok := w.arrived(a.revision); ok {
					arrived++
				}
			}
		}
	}
	if f.add(arrived, due); arrived < due { // neither another round nor -quick may make up for it
		f.Invalid = cmp.Or(f.Invalid, fmt.Sprintf("%.0f events had not arrived %v after the last put", due-arrived, drainMax))
	}
	return f
}

// eventDelay compares the delay from a put's response to its event with the put's own latency, for the puts that
// were sent in an interval. An event that precedes the response has no delay, and a missing one is late until now.
func eventDelay(watchers []*watcher, acks []ack, from, to time.Time) *figure {
	latencies, delays := []float64{0}, []float64{0}
	now := time.Now()
	for _, a := range acks {
		if a.sent.Before(from) || a.sent.After(to) {
			continue
		}
		latencies = append(latencies, 1000*a.answered.Sub(a.sent).Seconds())
		for _, w := range watchers {
			at, ok := w.arrived(a.revision)
			if !ok {
				at = now
			}
			delays = append(delays, 1000*max(0, at.Sub(a.answered).Seconds()))
		}
	}
	f := &figure{Name: "p99 event delay, compared with the put's p99", Unit: "ms", Goal: delayGoal, Less: true}
	f.add(quantile(delays, 0.99), quantile(latencies, 0.99))
	return f
}
