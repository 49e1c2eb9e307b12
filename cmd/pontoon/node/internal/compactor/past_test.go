package compactor

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestPeriodicCompaction: a revision expires when it is older than the period, and not much later. One record serves all periods.
func TestPeriodicCompaction(t *testing.T) {
	var p past
	start := time.Unix(0, 0)
	for elapsed := time.Duration(0); elapsed < 6*time.Hour; elapsed += sampleEvery {
		now, current := start.Add(elapsed), ids.Revision(1+elapsed/sampleEvery)
		p.note(sighting{now, 1, current})
		if current%100 != 0 {
			continue
		}
		for _, period := range []time.Duration{time.Second, time.Minute, time.Hour, 5 * time.Hour} {
			rev := p.expired(setting.RetentionPolicy{Period: period}, now)
			age := time.Duration(current-rev) * sampleEvery
			if rev == 0 && elapsed >= period || rev != 0 && (age < period || age > period+period/precision) {
				t.Fatalf("after %v, period %v: revision %d expires at the age of %v", elapsed, period, rev, age)
			}
		}
	}
	if len(p) > 1200 {
		t.Errorf("%d sightings are kept", len(p))
	}
}

// TestRevisionCompaction: exactly the configured number of revisions is kept, although a new sequencer skips
// some.
func TestRevisionCompaction(t *testing.T) {
	var p past
	for _, c := range []struct {
		epoch     uint64
		rev, want ids.Revision
	}{
		{1, 50, 0}, {1, 150, 50}, {1, 180, 80},
		// Some of the numbers between 180 and 5000 were skipped. It is not known how many, so none counts.
		{2, 5000, 80},
		{2, 5060, 140}, {2, 5099, 179}, {2, 5101, 5001}, {2, 9000, 8900},
	} {
		p.note(sighting{epoch: c.epoch, rev: c.rev})
		got := p.beyond(100)
		if got != c.want {
			t.Errorf("at %d: compacted at %d, want %d", c.rev, got, c.want)
		}
		p.forget(got)
	}
	if len(p) > 2 {
		t.Errorf("%d sightings are kept", len(p))
	}
	if got := (past{{epoch: 7, rev: 5000}}).beyond(100); got != 4900 {
		t.Errorf("a node that knows nothing of the past compacts at %d", got)
	}
}

func TestPastIsBounded(t *testing.T) {
	var p past
	for i := range sightingsMax {
		p = append(p, sighting{epoch: uint64(i / 2), rev: ids.Revision(i)})
	}
	p.note(sighting{epoch: sightingsMax, rev: 2 * sightingsMax})
	if len(p) > sightingsMax || p[0].rev != 0 {
		t.Errorf("%d sightings, from revision %d", len(p), p[0].rev)
	}
}

func TestRepeatedRevisionsAreYoung(t *testing.T) {
	start := time.Unix(0, 0)
	p := past{{start, 1, 10}, {start.Add(time.Minute), 1, 100}}
	now := start.Add(2 * time.Hour)
	p.note(sighting{now, 2, 50})
	if got := p.expired(setting.RetentionPolicy{Period: time.Hour}, now); got != 10 {
		t.Errorf("revision %d has expired, want 10", got)
	}
}
