package budget

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestOutbox: in any order of calls, leases stay within the capacity and one overdraft, every ticket gets ready once the
// leases end, and nothing stays counted.
func TestOutbox(t *testing.T) {
	const limit, largest = 32 << 20, 6 << 20
	values := [][]byte{make([]byte, 100<<10), make([]byte, 1<<20)}
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			rng, b := rand.New(rand.NewPCG(seed, 0)), New(limit)
			o := NewOutbox(b)
			type waiter struct {
				party     Party
				footprint Footprint
				ticket    *Ticket
			}
			var leases []*Lease
			var waiters []waiter
			redeem := func(w waiter) bool {
				ready, closed := w.ticket.State()
				if ready {
					lease := o.Admit(w.party, w.footprint, w.ticket)
					if lease == nil {
						t.Fatalf("seed %d: a ready ticket was refused", seed)
					}
					leases = append(leases, lease)
				}
				return ready || closed
			}
			for range 300 {
				switch i := rng.IntN(len(leases) + 1); rng.IntN(6) {
				case 0, 1:
					w := waiter{party: Party{User: "abc"[rng.IntN(3):]}}
					w.footprint = Footprint{Private: largest >> rng.IntN(9), Shared: values[rng.IntN(3):]}
					if lease := o.Admit(w.party, w.footprint, nil); lease != nil {
						handoff := Handoff{}
						handoff.Offer(lease)
						leases = append(leases, lease, handoff.Take())
					} else {
						w.ticket = o.Wait(w.party, w.footprint.Bytes(), func() {})
						waiters = append(waiters, w)
					}
				case 2, 3:
					if i < len(leases) {
						leases[i].Release()
						leases = slices.Delete(leases, i, i+1)
					}
				case 4:
					waiters = slices.DeleteFunc(waiters, redeem)
				case 5:
					if time.Sleep(ticketKept / 3); i < len(waiters) {
						waiters[i].ticket.Close()
					}
				}
				if used := b.used[Watches].granted.Load(); used > o.capacity+largest+2<<20 {
					t.Fatalf("seed %d: %d bytes are in use", seed, used)
				}
			}
			for len(leases)+len(waiters) > 0 {
				for _, lease := range leases {
					lease.Release()
				}
				leases = nil
				before := len(waiters)
				if waiters = slices.DeleteFunc(waiters, redeem); before > 0 && len(waiters) == before {
					t.Fatalf("seed %d: tickets wait although nothing is leased", seed)
				}
			}
			if used := b.used[Watches].granted.Load(); used != 0 || b.Waiting(Watches) != 0 || len(o.senders)+len(o.waiting) > 0 {
				t.Fatalf("seed %d: %d bytes are still in use, and %d tickets wait", seed, used, b.Waiting(Watches))
			}
		})
	}
}
