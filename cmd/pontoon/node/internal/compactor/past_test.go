package compactor

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestPeriodicCompaction: a revision is compacted when it is older than the period, and not much later.
func TestPeriodicCompaction(t *testing.T) {
	for _, period := range []time.Duration{time.Minute, time.Hour, 5 * time.Hour} {
		p := past{a: Policy{Period: period}}
		start := time.Unix(0, 0)
		at := func(now time.Time) ids.Revision { return ids.Revision(now.Sub(start) / time.Second) }
		compacted, count := ids.Revision(0), 0
		for now := start; now.Before(start.Add(4 * period)); now = now.Add(p.a.interval()) {
			rev := p.look(now, 1, at(now))
			if rev == 0 {
				continue
			}
			age := time.Duration(at(now)-rev) * time.Second
			if age < period || age > period+2*p.a.interval() {
				t.Errorf("period %v: a revision is compacted after %v", period, age)
			}
			compacted, count, p.last = rev, count+1, now
		}
		most, kept := 4*int(period/min(period, compactEvery)), 2+int(period/p.a.interval())
		if compacted == 0 || count > most || len(p.seen) > kept {
			t.Errorf("period %v: %d compactions, the last at %d; %d sightings are kept",
				period, count, compacted, len(p.seen))
		}
	}
}

// TestRevisionCompaction: exactly the configured number of revisions is kept, although a new sequencer skips
// some.
func TestRevisionCompaction(t *testing.T) {
	p := past{a: Policy{Revisions: 100}}
	for _, c := range []struct {
		epoch     uint64
		rev, want ids.Revision
	}{
		{1, 50, 0}, {1, 150, 50}, {1, 180, 80},
		// Some of the numbers between 180 and 5000 were skipped. It is not known how many, so none counts.
		{2, 5000, 80},
		{2, 5060, 140}, {2, 5099, 179}, {2, 5101, 5001}, {2, 9000, 8900},
	} {
		if got := p.look(time.Now(), c.epoch, c.rev); got != c.want {
			t.Errorf("at %d: compacted at %d, want %d", c.rev, got, c.want)
		}
	}
	if len(p.seen) > 2 {
		t.Errorf("%d sightings are kept", len(p.seen))
	}
	late := past{a: Policy{Revisions: 100}}
	if got := late.look(time.Now(), 7, 5000); got != 4900 {
		t.Errorf("a node that knows nothing of the past compacts at %d", got)
	}
}
