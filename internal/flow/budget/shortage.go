package budget

import (
	"fmt"
	"sync"
	"time"
)

const (
	// StalledAfter is how long a client may read nothing before it is disconnected, if others need its memory.
	StalledAfter = 10 * time.Second
	// stalledWait is how long a request may wait for that to happen.
	stalledWait = StalledAfter + 2*time.Second
	// unmetFor is how long a request that failed without waiting counts as demand. Its client is likely to retry.
	unmetFor = time.Second
	// refusalShownFor is how long a refusal is reported. It spans a few of a node's status reports, and a client's retries.
	refusalShownFor = 10 * time.Second
)

// Unsent describes the responses that wait for clients, which only a node's transport knows.
type Unsent struct {
	// StalledBytes is the memory of the clients that are not reading now.
	StalledBytes int64
	// Owner is the user or host with the most unsent bytes, as it is shown to operators.
	Owner      string
	OwnerBytes int64
}

// shortages records the requests that got no memory. Its mutex is taken after any other.
type shortages struct {
	sync.Mutex
	unsent Unsent
	unmet  [classes]demand // the last request of each class that failed
	last   refusal
}

type demand struct {
	bytes int64
	at    time.Time
}

type refusal struct {
	class  Class
	at     time.Time
	client string // whose request it was; empty if unknown
	unsent Unsent // at that time
}

// SetUnsent tells the broker about the responses that wait for clients. The transport calls it regularly.
func (b *Broker) SetUnsent(u Unsent) {
	if b == nil {
		return
	}
	b.shortages.Lock()
	defer b.shortages.Unlock()
	b.shortages.unsent = u
}

// heldByStalled reports whether stalled clients hold so much that they are likely the cause of a shortage. Then it is
// better to wait until they are disconnected than to refuse a request.
func (b *Broker) heldByStalled() bool {
	b.shortages.Lock()
	defer b.shortages.Unlock()
	return b.shortages.unsent.StalledBytes >= b.share(2)
}

// noteUnmet records that a request did not get its memory.
func (b *Broker) noteUnmet(c Class, bytes int64) {
	b.shortages.Lock()
	defer b.shortages.Unlock()
	b.shortages.unmet[c] = demand{bytes: bytes, at: time.Now()}
}

// noteRefusal records that a request was refused, although it could have fit.
func (b *Broker) noteRefusal(c Class, f Flow, bytes int64) {
	b.noteUnmet(c, bytes)
	b.shortages.Lock()
	defer b.shortages.Unlock()
	b.shortages.last = refusal{class: c, at: time.Now(), client: f.Client, unsent: b.shortages.unsent}
}

// Classes is a set of classes.
type Classes uint32

// AllClasses contains every class.
const AllClasses Classes = 1<<classes - 1

// Contains reports whether c is in the set.
func (s Classes) Contains(c Class) bool { return s&(1<<c) != 0 }

// Needed returns the classes whose memory would help the requests that wait, or that have just failed. For watchers,
// see Response.Awaited.
func (b *Broker) Needed() (needed Classes) {
	if b.Limit() == 0 {
		return 0
	}
	for _, c := range [...]Class{Writes, Reads, Responses, CatchUps, Lists, Backups} {
		bytes, waits := b.demandOf(c)
		if bytes == 0 {
			continue
		}
		if b.common()+bytes > b.share(table[c].below) {
			return AllClasses
		}
		if waits || !b.Has(c, bytes) {
			needed |= 1 << c
		}
	}
	return needed
}

// demandOf returns the mean size of a class's waiting requests, or else the size of one that has just failed, or 0.
func (b *Broker) demandOf(c Class) (bytes int64, waits bool) {
	b.mu.Lock()
	waiting := b.mu.lines[c].backlog
	b.mu.Unlock()
	if waiting.requests > 0 {
		return max(waiting.bytes/waiting.requests, 1), true
	}
	b.shortages.Lock()
	defer b.shortages.Unlock()
	if unmet := b.shortages.unmet[c]; time.Since(unmet.at) < unmetFor && unmet.bytes <= b.Most(c) {
		return unmet.bytes, false
	}
	return 0, false
}

// Granted returns the memory that a class holds.
func (b *Broker) Granted(c Class) int64 {
	if b == nil {
		return 0
	}
	return b.used[c].granted.Load()
}

// Shortage returns an error if a request was recently refused for lack of memory. It names the likely cause.
func (b *Broker) Shortage() error {
	if b == nil {
		return nil
	}
	b.shortages.Lock()
	last := b.shortages.last
	b.shortages.Unlock()
	if time.Since(last.at) > refusalShownFor {
		return nil
	}
	return fmt.Errorf("class %s was full%s", last.class, b.causeOf(last))
}

// causeOf names the client that has caused a refusal, as the end of a sentence.
func (b *Broker) causeOf(r refusal) string {
	if party, ok := b.ledgers[r.class].largest(); ok {
		return fmt.Sprintf("; %s holds the most of it", party)
	}
	if r.unsent.OwnerBytes >= b.share(1) {
		return fmt.Sprintf("; %s had %d MiB of unread responses", r.unsent.Owner, r.unsent.OwnerBytes>>20)
	}
	if _, flows := b.Usage(); r.class == Lists && len(flows) > 0 {
		return fmt.Sprintf("; the lists of %q hold the most of it", flows[0].Flow.Client)
	}
	if r.client != "" {
		return fmt.Sprintf("; the last refused request was from %q", r.client)
	}
	return ""
}

// largest returns the party that holds the most, unless that is unidentified.
func (l *ledger) largest() (party Party, ok bool) {
	l.Lock()
	defer l.Unlock()
	var most int64
	for p, a := range l.accounts {
		if a.kept > most {
			party, most = p, a.kept
		}
	}
	return party, party.User != "" || party.Host != ""
}

// String describes the party to an operator. The quotes hide names from viewers.
func (p Party) String() string {
	if p.User != "" {
		return fmt.Sprintf("user %q", p.User)
	}
	return fmt.Sprintf("host %q", p.Host)
}
