package locktable

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

type (
	lockTable = Table[int]
	waiter    = Waiter[int]
)

// lockWorld drives several lock tables, one per range, as transactions and requests of one range use them.
// After each step it checks that waiting follows the rules.
type lockWorld struct {
	t      *testing.T
	rng    *rand.Rand
	tables []*lockTable
	// holders[i] and waiters[i] are a simple model of table i.
	holders, waiters []map[*waiter]bool
	wounds           map[ids.Attempt]bool
	next             uint64
}

func span(from, to string) ids.Span { return ids.UserSpan([]byte(from), []byte(to)) }

func randomLocks(rng *rand.Rand) (ls []Lock) {
	for range 1 + rng.IntN(3) {
		k := string('a' + rune(rng.IntN(5)))
		sp := span(k, "")
		if rng.IntN(4) == 0 {
			sp = span(k, string('b'+rune(rng.IntN(6))))
		}
		if !sp.Empty() {
			ls = append(ls, Lock{sp, rng.IntN(2) == 0})
		}
	}
	if len(ls) == 0 {
		ls = []Lock{{span("a", ""), true}}
	}
	return ls
}

func conflict(a, b *waiter) bool {
	if a.Plain() && b.Plain() || a.Attempt == b.Attempt {
		return false
	}
	return slices.ContainsFunc(a.Locks, func(l Lock) bool { return slices.ContainsFunc(b.Locks, l.conflicts) })
}

func (w *lockWorld) arrive(i int) {
	w.next++
	p := &waiter{Age: ids.Age{Revision: ids.Revision(w.rng.IntN(int(w.next) + 1)), Seq: w.next}, Locks: randomLocks(w.rng)}
	if w.rng.IntN(3) > 0 {
		p.Attempt = ids.Attempt{Node: 1, Seq: w.next, Number: 1}
	}
	w.try(i, p)
}

// try lets a party in, or makes it wait.
func (w *lockWorld) try(i int, p *waiter) {
	t := w.tables[i]
	want := false
	for o := range w.holders[i] {
		want = want || conflict(o, p)
	}
	for o := range w.waiters[i] {
		want = want || conflict(o, p) && o.Age.Compare(p.Age) < 0
	}
	if got := t.Blocked(&p.Party); got != want {
		w.t.Fatalf("table %d: %v blocked is %v, want %v", i, p.Party, got, want)
	}
	if !want {
		w.enter(i, p)
		return
	}
	t.Wait(p)
	w.waiters[i][p] = true
	t.Wounded(&p.Party, func(a ids.Attempt) { w.wounds[a] = true })
	w.checkEdges(i)
}

// enter lets a party in. A transaction holds its locks from then on.
func (w *lockWorld) enter(i int, p *waiter) {
	for o := range w.holders[i] {
		if conflict(o, p) {
			w.t.Fatalf("table %d: %v enters beside %v", i, p.Party, o.Party)
		}
	}
	if !p.Plain() {
		w.tables[i].Hold(&p.Party)
		w.holders[i][p] = true
	}
}

// checkEdges: each waiter waits for another party, and each such party is older or wounded.
func (w *lockWorld) checkEdges(i int) {
	for p := range w.waiters[i] {
		edges := 0
		for o := range w.holders[i] {
			if conflict(o, p) {
				edges++
				if o.Age.Compare(p.Age) > 0 && !w.wounds[o.Attempt] {
					w.t.Fatalf("table %d: %v waits for the younger %v, which is not wounded", i, p.Party, o.Party)
				}
			}
		}
		for o := range w.waiters[i] {
			if o.Age.Compare(p.Age) < 0 && conflict(o, p) {
				edges++
			}
		}
		if edges == 0 && !w.tables[i].freed {
			w.t.Fatalf("table %d: %v waits for nobody", i, p.Party)
		}
	}
}

// grant lets those parties in that need not wait any more.
func (w *lockWorld) grant(i int) {
	var last *waiter
	for _, p := range w.tables[i].Grant() {
		delete(w.waiters[i], p)
		if last != nil && last.Age.Compare(p.Age) > 0 {
			w.t.Fatalf("table %d: granted the younger first", i)
		}
		last = p
		w.try(i, p) // it is evaluated, and finds the same
		if w.waiters[i][p] {
			w.t.Fatalf("table %d: %v was let go and has to wait", i, p.Party)
		}
	}
	// Wounds are repeated while parties wait.
	for _, p := range w.tables[i].waiters {
		w.tables[i].Wounded(&p.Party, func(a ids.Attempt) { w.wounds[a] = true })
	}
	w.checkEdges(i)
}

func pick(rng *rand.Rand, m map[*waiter]bool) *waiter {
	var all []*waiter
	for p := range m {
		all = append(all, p)
	}
	if len(all) == 0 {
		return nil
	}
	slices.SortFunc(all, func(a, b *waiter) int { return a.Age.Compare(b.Age) })
	return all[rng.IntN(len(all))]
}

func TestLockTable(t *testing.T) {
	for seed := range uint64(60) {
		w := &lockWorld{t: t, rng: rand.New(rand.NewPCG(seed, 1)), wounds: map[ids.Attempt]bool{}}
		for range 2 {
			w.tables = append(w.tables, &lockTable{})
			w.holders = append(w.holders, map[*waiter]bool{})
			w.waiters = append(w.waiters, map[*waiter]bool{})
		}
		for range 300 {
			i := w.rng.IntN(2)
			switch w.rng.IntN(5) {
			case 0, 1:
				if len(w.waiters[i]) < 12 {
					w.arrive(i)
				}
			case 2, 3:
				if p := pick(w.rng, w.holders[i]); p != nil {
					delete(w.holders[i], p)
					w.tables[i].Release(&p.Party)
					w.grant(i)
				}
			case 4:
				if p := pick(w.rng, w.waiters[i]); p != nil {
					delete(w.waiters[i], p)
					w.tables[i].Leave(func(o *waiter) bool { return o == p })
					w.grant(i)
				}
			}
		}
		for i, table := range w.tables { // no waiter is left behind
			for p := pick(w.rng, w.holders[i]); p != nil; p = pick(w.rng, w.holders[i]) {
				delete(w.holders[i], p)
				table.Release(&p.Party)
				w.grant(i)
			}
			if len(table.waiters) > 0 || !table.Idle() || !table.waiting.empty() {
				t.Fatalf("seed %d: %d wait in a table that nobody holds anything in", seed, len(table.waiters))
			}
		}
	}
}

// TestNoDeadlock: transactions lock two ranges in any order, and give up when they are wounded while they
// wait. All of them end, and the oldest never gives up.
func TestNoDeadlock(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 2))
		tables := []*lockTable{{}, {}, {}}
		type txn struct {
			Age     ids.Age
			number  uint32
			locks   [3][]Lock
			order   []int
			at      int // how many of order it holds
			waits   *waiter
			holds   [3]*waiter
			retries int
		}
		var live []*txn
		for i := range 6 {
			x := &txn{Age: ids.Age{Revision: ids.Revision(rng.IntN(3)), Seq: uint64(i)}, order: rng.Perm(3)[:2]}
			for _, k := range x.order {
				x.locks[k] = randomLocks(rng)
			}
			live = append(live, x)
		}
		of := func(a ids.Attempt) *txn {
			for _, x := range live {
				if x.Age.Seq == a.Seq {
					return x
				}
			}
			return nil
		}
		free := func(x *txn) {
			for k, h := range x.holds {
				if h != nil {
					tables[k].Release(&h.Party)
					x.holds[k] = nil
				}
			}
			x.at = 0
		}
		for turn := 0; len(live) > 0; turn++ {
			if turn > 5000 {
				t.Fatalf("seed %d: %d transactions never end", seed, len(live))
			}
			x := live[rng.IntN(len(live))]
			k := 0
			if x.at < len(x.order) {
				k = x.order[x.at]
			}
			switch {
			case x.at == len(x.order):
				free(x)
				live = slices.DeleteFunc(live, func(o *txn) bool { return o == x })
			case x.waits != nil:
				tables[k].Wounded(&x.waits.Party, func(a ids.Attempt) {
					y := of(a)
					if y == nil || y.waits == nil {
						return
					}
					oldest := slices.MinFunc(live, func(a, b *txn) int { return a.Age.Compare(b.Age) })
					if y == oldest {
						t.Fatalf("seed %d: the oldest gives up", seed)
					}
					tables[y.order[y.at]].Leave(func(w *waiter) bool { return w == y.waits })
					y.waits = nil
					y.number++
					y.retries++
					free(y)
				})
			default:
				w := &waiter{Attempt: ids.Attempt{Seq: x.Age.Seq, Number: x.number}, Age: x.Age, Locks: x.locks[k]}
				if tables[k].Blocked(&w.Party) {
					x.waits = w
					tables[k].Wait(w)
				} else {
					tables[k].Hold(&w.Party)
					x.holds[k] = w
					x.at++
				}
			}
			for k, table := range tables {
				for _, w := range table.Grant() {
					y := of(w.Attempt)
					y.waits = nil
					table.Hold(&w.Party)
					y.holds[k] = w
					y.at++
				}
			}
		}
	}
}

// TestThousandsWaitForLock: thousands of clients wait for a locked key. When they continue, that must not
// hold up the range's worker and its Raft groups.
func TestThousandsWaitForLock(t *testing.T) {
	var table lockTable
	holder := &Party{Attempt: ids.Attempt{Seq: 1}, Locks: []Lock{{span("a", ""), true}}}
	table.Hold(holder)
	for i := range uint64(16000) {
		table.Wait(&waiter{Age: ids.Age{Revision: 1, Seq: i}, Locks: []Lock{{span("a", ""), true}}})
	}
	table.Release(holder)
	began := time.Now()
	n := len(table.Grant())
	if took := time.Since(began); n != 16000 || took > 300*time.Millisecond {
		t.Errorf("%d continue after %v", n, took)
	}
}

func TestCheck(t *testing.T) {
	key := func(k string) string { return string(span(k, "").Start) }
	var table *lockTable
	var holders []*Party
	var granted bool
	hold := func(locks ...Lock) {
		holders = append(holders, &Party{Attempt: ids.Attempt{Seq: uint64(len(holders) + 1)}, Locks: locks})
		table.Hold(holders[len(holders)-1])
	}
	releaseAll := func() {
		for _, h := range holders {
			table.Release(h)
		}
		holders = nil
	}
	for i, c := range []struct {
		want   string
		change func()
	}{
		{"<nil>", func() {}},
		{"conflicting locks", func() { hold(Lock{span("s", ""), true}) }},
		{"conflicting locks", func() { hold(Lock{span("n", ""), false}) }},
		{"held locks: 2 locks", func() { holders = holders[1:] }},
		{"missing from the index", func() { table.held.spans = nil }},
		{"indexed under", func() { table.held.points[key("k")][0].Span = span("l", "") }},
		{"empty entry", func() { table.held.points[key("l")] = nil }},
		{"awaited locks: 1 locks", func() { table.waiters = table.waiters[1:] }},
		{"not ordered by age", func() { slices.Reverse(table.waiters) }},
		{"<nil>", releaseAll},
		{"lost wakeup", func() { releaseAll(); table.freed = false }},
		{"<nil>", func() { releaseAll(); table.freed, granted = false, true }},
	} {
		// One transaction holds k and [m,p), two share s, and two requests wait for k.
		table, holders, granted = &lockTable{}, nil, false
		hold(Lock{span("k", ""), true}, Lock{span("m", "p"), true})
		hold(Lock{span("s", ""), false})
		hold(Lock{span("s", ""), false})
		for n := range uint64(2) {
			table.Wait(&waiter{Age: ids.Age{Seq: n}, Locks: []Lock{{span("k", ""), true}}})
		}
		c.change()
		if got := fmt.Sprint(table.Check(holders, granted)); !strings.Contains(got, c.want) {
			t.Errorf("case %d: got %s, want %s", i, got, c.want)
		}
	}
}

// TestFindAmongMany: both ways to search the index find the same rivals.
func TestFindAmongMany(t *testing.T) {
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		draw := func() *Party {
			p := &Party{Attempt: ids.Attempt{Seq: rng.Uint64N(6)}, Locks: append(randomLocks(rng), randomLocks(rng)...)}
			if rng.IntN(4) == 0 {
				p.Only = span("b", "d")
			}
			return p
		}
		var x lockIndex
		for range 5 {
			x.add(draw())
		}
		p := draw()
		rivals := func(find func(*Party, func(*Party) bool) bool) map[*Party]bool {
			found := map[*Party]bool{}
			find(p, func(o *Party) bool {
				found[o] = true
				return true
			})
			return found
		}
		if got, want := rivals(x.findAmongMany), rivals(x.find); x.worthSorting(p) || !maps.Equal(got, want) {
			t.Fatalf("seed %d: the rivals of %v are %v, want %v", seed, p, got, want)
		}
	}
}

// TestLargePartiesAreSorted: two nested Txns must not be compared lock by lock, unless they lock only single keys.
func TestLargePartiesAreSorted(t *testing.T) {
	const locks = 50_000
	party := func(prefix, end string, n int) *Party {
		p := &Party{Attempt: ids.Attempt{Seq: uint64(prefix[0])}}
		for i := range n {
			key := fmt.Sprint(prefix, i)
			l := Lock{Span: span(key, ""), Exclusive: true}
			if end != "" {
				l.Span = span(key, key+end)
			}
			p.Locks = append(p.Locks, l)
		}
		return p
	}
	for name, c := range map[string]struct {
		holder, other *Party
		sorted        bool
	}{
		"spans and keys": {party("a", "!", locks), party("b", "", locks), true},
		"keys and spans": {party("a", "", locks), party("b", "!", locks), true},
		"only keys":      {party("a", "", locks), party("b", "", locks), false},
		"few spans":      {party("a", "!", locks), party("b", "!", 3), false},
	} {
		var table lockTable
		table.Hold(c.holder)
		if sorted := table.held.worthSorting(c.other); sorted != c.sorted {
			t.Fatalf("%s: sorted is %v", name, sorted)
		}
		if table.Blocked(c.other) {
			t.Errorf("%s: parties with different keys conflict", name)
		}
		table.Release(c.holder)
		if !table.Idle() || table.held.locks != 0 {
			t.Errorf("%s: %d locks are left", name, table.held.locks)
		}
	}
}
