package compactor

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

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
}

func (m *model) Known() uint64             { return m.epoch }
func (m *model) Current() ids.Revision     { return m.current }
func (m *model) Floor() ids.Revision       { return m.floor }
func (m *model) SequencerNode() ids.NodeID { return 1 }

func (m *model) GetNodeValue(string) ([]byte, bool, error) { return m.record, m.record != nil, nil }
func (m *model) SetNodeValue(_ string, v []byte) error     { m.record = v; return nil }

func (m *model) Ranges() ([]storage.RangeState, error) {
	return []storage.RangeState{{Applied: storage.Applied{MaxRevision: m.written[len(m.written)-1]}}}, nil
}

func (m *model) start(keep int64) *Compactor {
	return New(Config{
		Revisions: keep, Node: 1, Sequencer: m, Store: m, Logger: zap.NewNop(),
		Compact: func(_ context.Context, rev ids.Revision) error { m.floor = rev; return nil },
	})
}

// TestRetentionAcrossCrashes: however often the node crashes and revisions are skipped, each compaction keeps
// exactly the configured number of real revisions, and the record stays small.
func TestRetentionAcrossCrashes(t *testing.T) {
	const keep = 20
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		m := &model{epoch: 1, current: 1, written: []ids.Revision{1}}
		c := m.start(keep)
		c.sample()
		for range 200 {
			switch rng.IntN(4) {
			case 0:
				m.epoch++
				m.current += ids.Revision(rng.IntN(2) * rng.IntN(1<<20))
				c = m.start(keep)
				c.sample()
			case 1:
				c.step(t.Context())
				i, _ := slices.BinarySearch(m.written, m.floor+1)
				if kept := len(m.written) - i; len(m.written) > keep+2 && kept != keep {
					t.Fatalf("seed %d: compacted at %d, which keeps %d revisions", seed, m.floor, kept)
				}
				if len(c.past.seen) > 3*keep {
					t.Fatalf("seed %d: %d sightings", seed, len(c.past.seen))
				}
			default:
				for range rng.IntN(3) * rng.IntN(8) {
					m.current++
					m.written = append(m.written, m.current)
				}
			}
		}
	}
}
