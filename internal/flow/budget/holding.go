package budget

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// Party is the unit of fairness for Connections, Streams and Watchers.
type Party struct {
	User string
	Host string // set instead of User while the user is unknown
	// Vital separates a user's keep-alives and administrative calls from its other streams.
	Vital bool
	// copying separates the watch responses whose transport copies values. Copies are never shared, so a few stalled
	// JSON or compressed streams fill a share, and would delay the user's other streams.
	copying bool
}

type partyKey struct{}

// WithParty returns a context for a stream of a party.
func WithParty(ctx context.Context, p Party) context.Context {
	return context.WithValue(ctx, partyKey{}, p)
}

// PartyOf returns the party that WithParty has set, or the anonymous one.
func PartyOf(ctx context.Context) Party {
	p, _ := ctx.Value(partyKey{}).(Party)
	return p
}

// Evictions take time, during which a class may exceed its share by 1/overdraft. Vital parties may use half of that
// without evicting.
const overdraft = 8

// ledger has the holdings of one class. Its mutex also guards their fields.
type ledger struct {
	sync.Mutex
	accounts map[Party]*account
	pending  int64 // the sum of Holding.pending
}

type account struct {
	party    Party
	kept     int64     // the sum of Holding.kept
	holdings list.List // of *Holding, oldest first
}

// Holding is the memory of a connection, a stream, or a stream's watchers. While its class is full, it grows at the
// expense of the party that holds the most. It is safe for concurrent use. A nil Holding has no limit.
type Holding struct {
	broker *Broker
	class  Class
	ledger *ledger
	evict  func(bytes int64)

	account *account // nil after Close
	place   *list.Element
	bytes   int64
	kept    int64 // the part of bytes that evict has not been asked for
	pending int64 // the part of bytes that awaits Release
}

// NewHolding returns an empty holding, which the caller must close. evict must release at least so many of its bytes
// soon, and must not block. It runs within the Take or MakeRoom of another holding.
func (b *Broker) NewHolding(c Class, p Party, evict func(bytes int64)) *Holding {
	if b == nil {
		return nil
	}
	h := &Holding{broker: b, class: c, ledger: &b.ledgers[c], evict: evict}
	h.ledger.Lock()
	defer h.ledger.Unlock()
	h.joinLocked(p)
	return h
}

// Take reserves bytes without waiting. Its error is a *RefusedError.
func (h *Holding) Take(bytes int64) error { return h.take(bytes, true) }

// Reserve is Take for a request that may yet be refused for another reason. It overdraws the class instead of evicting.
// The caller must Release the bytes, and then call MakeRoom for any that it has counted in their place.
func (h *Holding) Reserve(bytes int64) error { return h.take(bytes, false) }

// Release undoes Reserve.
func (h *Holding) Release(bytes int64) {
	h.update(func() {
		h.addPendingLocked(-bytes)
		h.countLocked(-bytes)
	})
}

func (h *Holding) addPendingLocked(bytes int64) {
	h.pending += bytes
	h.ledger.pending += bytes
}

func (h *Holding) take(bytes int64, evict bool) error {
	if h == nil {
		return nil
	}
	h.ledger.Lock()
	var victims []victim
	donor, ok := h.donorLocked(bytes)
	if donor != nil && evict {
		victims = donor.reclaim(bytes)
	}
	if ok {
		h.countLocked(bytes)
		if !evict {
			h.addPendingLocked(bytes)
		}
	}
	h.ledger.Unlock()
	if !ok {
		return h.broker.refuse(&waiter{grant: Grant{class: h.class}, bytes: bytes, since: time.Now()})
	}
	h.evictAll(victims)
	return nil
}

// MakeRoom evicts up to so many bytes of a larger party, if the class is overdrawn. Reservations do not count, because
// their requests may yet be refused.
func (h *Holding) MakeRoom(bytes int64) {
	var victims []victim
	h.update(func() {
		if h.broker.Has(h.class, -h.ledger.pending) {
			return
		}
		if donor, _ := h.donorLocked(0); donor != nil && donor.kept-bytes >= h.account.kept {
			victims = donor.reclaim(bytes)
		}
	})
	h.evictAll(victims)
}

func (h *Holding) evictAll(victims []victim) {
	for _, v := range victims {
		h.broker.used[h.class].refused.Add(1)
		v.holding.evict(v.bytes)
	}
}

type victim struct {
	holding *Holding
	bytes   int64
}

// donorLocked reports whether the holding may grow, and at whose expense if the class is full.
func (h *Holding) donorLocked(bytes int64) (donor *account, ok bool) {
	b := h.broker
	if h.account == nil {
		return nil, false
	}
	party, most := h.account.party, b.Most(h.class)
	excess := b.used[h.class].granted.Load() + bytes - most
	if !b.Has(h.class, bytes) && (!party.Vital || excess > most/overdraft/2) {
		// Anonymous parties never evict: anyone can open a connection, and an evicted client returns as one.
		if party.User == "" || excess > most/overdraft {
			return nil, false
		}
		largest := h.account
		for _, a := range h.ledger.accounts {
			if a.kept > largest.kept {
				largest = a
			}
		}
		if largest.kept-bytes < h.account.kept+bytes { // the two would evict each other in turn
			return nil, false
		}
		donor = largest
	}
	return donor, true
}

// reclaim picks the newest holdings, because the older ones predate a leak or a flood.
func (a *account) reclaim(bytes int64) (victims []victim) {
	for e := a.holdings.Back(); bytes > 0; e = e.Prev() {
		h := e.Value.(*Holding)
		if n := min(h.kept, bytes); n > 0 {
			h.kept, a.kept, bytes = h.kept-n, a.kept-n, bytes-n
			victims = append(victims, victim{h, n})
		}
	}
	return victims
}

// Count charges bytes that are already in use, even beyond the limit. A negative number releases them.
func (h *Holding) Count(bytes int64) { h.update(func() { h.countLocked(bytes) }) }

// Move charges the holding to another party.
func (h *Holding) Move(p Party) {
	h.update(func() {
		h.leaveLocked()
		h.joinLocked(p)
	})
}

// Close releases all bytes. Take then fails, and the other methods do nothing.
func (h *Holding) Close() {
	h.update(func() {
		h.addPendingLocked(-h.pending)
		h.countLocked(-h.bytes)
		h.leaveLocked()
	})
}

func (h *Holding) update(change func()) {
	if h == nil {
		return
	}
	h.ledger.Lock()
	defer h.ledger.Unlock()
	if h.account != nil {
		change()
	}
}

func (h *Holding) countLocked(bytes int64) {
	h.bytes += bytes
	kept := min(h.kept+max(bytes, 0), h.bytes) // a release first settles what was evicted
	h.account.kept += kept - h.kept
	h.kept = kept
	h.broker.Count(h.class, bytes)
}

func (h *Holding) joinLocked(p Party) {
	a := h.ledger.accounts[p]
	if a == nil {
		a = &account{party: p}
		h.ledger.accounts[p] = a
	}
	a.kept += h.kept
	h.account, h.place = a, a.holdings.PushBack(h)
}

func (h *Holding) leaveLocked() {
	a := h.account
	a.kept -= h.kept
	if a.holdings.Remove(h.place); a.holdings.Len() == 0 {
		delete(h.ledger.accounts, a.party)
	}
	h.account = nil
}

// Holders returns how many holdings of a class each user has, not counting empty or evicted ones.
func (b *Broker) Holders(c Class) map[string]int {
	if b == nil {
		return nil
	}
	l, counts := &b.ledgers[c], map[string]int{}
	l.Lock()
	defer l.Unlock()
	for p, a := range l.accounts {
		for e := a.holdings.Front(); e != nil; e = e.Next() {
			if e.Value.(*Holding).kept > 0 {
				counts[p.User]++
			}
		}
	}
	return counts
}
