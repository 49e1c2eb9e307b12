package tokenclock

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// machine is the disk, the wall clock and the transport of a node. The first three are the voters.
type machine struct {
	transport.Transport
	all     []*machine
	handler atomic.Pointer[transport.Handler]
	skew    atomic.Int64
	saved   []byte
	clock   *Clock
	stop    func()
}

func (m *machine) GetNodeValue(string) ([]byte, bool, error)      { return m.saved, m.saved != nil, nil }
func (m *machine) SetNodeValue(_ string, v []byte) error          { m.saved = v; return nil }
func (m *machine) Handle(_ transport.Method, h transport.Handler) { m.handler.Store(&h) }

func (m *machine) Go(_ context.Context, to ids.NodeID, _ transport.Method, payload []byte, done func([]byte, error)) {
	if h := m.all[to].handler.Load(); h != nil {
		(*h)(0, payload, func(b []byte, err error) { time.AfterFunc(time.Millisecond, func() { done(b, err) }) })
	} else {
		done(nil, transport.ErrNotSent)
	}
}

func (m *machine) start(t *testing.T, rate float64) {
	m.clock, _ = New(Deps{
		Monotonic: clock.NewVirtual(rate, time.Hour), Wall: func() time.Time { return time.Now().Add(time.Duration(m.skew.Load())) },
		Store: m, Transport: m, Logger: zap.NewNop(),
		Voters: func() []ids.NodeID { return []ids.NodeID{0, 1, 2} }, Enabled: func() bool { return true },
	})
	ctx, cancel := context.WithCancel(t.Context())
	m.clock.Join(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { m.clock.Run(ctx) })
	m.stop = func() { m.handler.Store(nil); cancel(); wg.Wait() }
}

// TestWallClocksDoNotMatter skews and steps wall clocks, and restarts nodes with drifting monotonic clocks.
func TestWallClocksDoNotMatter(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			rng, all := rand.New(rand.NewPCG(seed, 0)), make([]*machine, 5)
			step := func(m *machine) { m.skew.Store(int64(time.Duration(rng.IntN(2000)-1000) * time.Hour)) }
			for i := range all {
				all[i] = &machine{all: all}
				step(all[i])
			}
			startAll := func() {
				var wg sync.WaitGroup
				for _, m := range all {
					wg.Go(func() { m.start(t, 1) })
				}
				wg.Wait()
				time.Sleep(2 * syncEvery)
			}
			startAll()
			last := all[0].clock.Now()
			passed := func(least, most time.Duration) {
				t.Helper()
				now := all[0].clock.Now()
				for i, m := range all {
					if d := m.clock.Now().Sub(last); d < least || d > most || m.clock.Now().Sub(now).Abs() > time.Second {
						t.Errorf("seed %d: %v have passed on node %d and %v on node 0, want %v to %v", seed, d, i, now.Sub(last), least, most)
					}
				}
				last = now
			}
			for range 20 {
				step(all[rng.IntN(len(all))])
				m := all[rng.IntN(len(all))]
				m.stop()
				step(m)
				time.Sleep(2 * time.Minute)
				m.start(t, 1+rng.Float64()/100)
				passed(118*time.Second, 122*time.Second)
			}
			for _, back := range []time.Duration{0, 100 * time.Hour} {
				for _, m := range all {
					m.stop()
					m.skew.Add(-int64(back))
				}
				time.Sleep(time.Hour)
				startAll()
				counted := max(0, time.Hour-back)
				passed(counted-saveEvery, counted+saveEvery)
			}
			for _, m := range all {
				m.stop()
			}
		})
	}
}
