package lease

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
)

type pacedWorld struct {
	*world
	meter pace.Meter
}

func (w *pacedWorld) Pace() *pace.Meter { return &w.meter }

// On a slow network, a renewal waits at most an eighth of a round trip for the calls ahead of it.
func TestRenewalsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 80 * time.Millisecond
		w := &pacedWorld{world: newWorld(t, nil)}
		s, err := newService(Config{}, w, w)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		w.delay = roundTrip
		w.meter.Observe(2, roundTrip)
		w.leases[1] = &record{name: name{1, 1}, ttl: 5}
		for range 200 {
			began := time.Now()
			s.KeepAlive(1, func(_ int64, err error) {
				if took := time.Since(began); err != nil || took > roundTrip+roundTrip/8 {
					t.Errorf("a renewal took %v: %v", took, err)
				}
			})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
	})
}
