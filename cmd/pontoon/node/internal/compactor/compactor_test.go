package compactor

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// model is a cluster of one node.
type model struct {
	epoch          uint64
	current, floor ids.Revision
	written        []ids.Revision
	record         []byte
	stored, copied map[string][]byte // the settings, and the node's copy of them
}

func newModel() *model { return &model{epoch: 1, current: 1, written: []ids.Revision{1}} }

func (m *model) CurrentInEpoch() (ids.Revision, uint64) { return m.current, m.epoch }
func (m *model) Floor() ids.Revision                    { return m.floor }
func (m *model) SequencerNode() ids.NodeID              { return 1 }

func (m *model) FollowSettings(...string) func(context.Context) (map[string][]byte, error) {
	return func(context.Context) (map[string][]byte, error) { return m.copied, nil }
}

var errChanged = errors.New("the settings have changed")

func (m *model) CompactByRetention(_ context.Context, rev ids.Revision, read map[string][]byte) error {
	if !maps.EqualFunc(read, m.stored, bytes.Equal) {
		return errChanged
	}
	m.floor = rev
	return nil
}

func (m *model) GetNodeValue(string) ([]byte, bool, error) { return m.record, m.record != nil, nil }
func (m *model) SetNodeValue(_ string, v []byte) error     { m.record = v; return nil }

func (m *model) Ranges() ([]storage.RangeState, error) {
	return []storage.RangeState{{Applied: storage.Applied{MaxRevision: m.written[len(m.written)-1]}}}, nil
}

func (m *model) start(flags setting.RetentionPolicy) *Compactor {
	c := New(Config{Flags: flags, Node: 1, Placement: m, Store: m, Logger: zap.NewNop()})
	c.sample()
	return c
}

func (m *model) write(n int) {
	for range n {
		m.current++
		m.written = append(m.written, m.current)
	}
}

func (m *model) set(value string) {
	m.stored = map[string][]byte{setting.Retention: []byte(value)}
	m.copied = m.stored
}

// step is one round of Run, after some time.
func step(t *testing.T, c *Compactor, after time.Duration) {
	t.Helper()
	time.Sleep(after)
	c.sample()
	if err := c.compact(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// TestRetentionAcrossCrashes: however often the node crashes and revisions are skipped, each compaction keeps
// exactly the configured number of real revisions, and the record stays small.
func TestRetentionAcrossCrashes(t *testing.T) {
	const keep = 20
	flags := setting.RetentionPolicy{Revisions: keep}
	synctest.Test(t, func(t *testing.T) {
		for seed := range uint64(200) {
			rng, m := rand.New(rand.NewPCG(seed, 0)), newModel()
			c := m.start(flags)
			for range 200 {
				switch rng.IntN(4) {
				case 0:
					m.epoch++
					m.current += ids.Revision(rng.IntN(2) * rng.IntN(1<<20))
					c = m.start(flags)
				case 1:
					step(t, c, interval(flags))
					i, _ := slices.BinarySearch(m.written, m.floor+1)
					if kept := len(m.written) - i; len(m.written) > keep+2 && kept != keep {
						t.Fatalf("seed %d: compacted at %d, which keeps %d revisions", seed, m.floor, kept)
					}
					if c.sample(); len(c.past) > 3*keep {
						t.Fatalf("seed %d: %d sightings", seed, len(c.past))
					}
				default:
					m.write(rng.IntN(3) * rng.IntN(8))
				}
			}
		}
	})
}

// TestStaleRetentionCompactsNothing: the node has not heard of a raise yet. The attempt must not cost it what it knows of gaps.
func TestStaleRetentionCompactsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel()
		c := m.start(setting.RetentionPolicy{Revisions: 10})
		m.write(100)
		step(t, c, time.Second)
		m.epoch++
		m.current += 1 << 20
		step(t, c, time.Second)
		m.write(100)

		m.set(`{"revisions":150}`)
		m.copied = nil
		time.Sleep(time.Hour)
		c.sample()
		if err := c.compact(t.Context()); !errors.Is(err, errChanged) || m.floor != 0 {
			t.Fatalf("by the stale retention: %v, compacted at %d", err, m.floor)
		}
		m.copied = m.stored
		if step(t, c, time.Second); m.floor != 51 {
			t.Errorf("compacted at %d, want 51", m.floor)
		}
	})
}

// TestAgesOutlastRestarts: the ages are known before a retention is set, and the time for which the node is down does not count.
func TestAgesOutlastRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel()
		for day := range 4 {
			time.Sleep(100 * time.Hour)
			m.epoch++
			c := m.start(setting.RetentionPolicy{})
			for hour := range 24 {
				if day == 3 && hour == 23 {
					if m.floor != 0 || !c.Off() {
						t.Fatalf("without a retention: compacted at %d, off: %v", m.floor, c.Off())
					}
					m.set(`{"period":180000000000000}`) // 50 hours
				}
				m.write(1)
				step(t, c, time.Hour)
			}
		}
		if kept := m.current - m.floor; kept != 50 {
			t.Errorf("%d hours are kept, want 50", kept)
		}
	})
}

func TestRecordOfPreviousRelease(t *testing.T) {
	m := newModel()
	m.record, m.epoch, m.current = []byte(`[[1,1],[1,31],[2,5000]]`), 2, 5005
	if got := m.start(setting.RetentionPolicy{}).past.beyond(10); got != 26 {
		t.Errorf("got revision %d, want 26", got)
	}
}
