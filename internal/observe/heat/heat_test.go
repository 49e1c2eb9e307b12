package heat

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var seedFlag = flag.Uint64("heat.seed", 0, "repeat the run of this seed (default: derived from TEST_FIRST_SEED)")

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(m.Run())
}

func random(t testing.TB) *rand.Rand {
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	t.Logf("-heat.seed=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// start is the time at which the tests begin, in Unix seconds. It is the beginning of an hour.
const start = 500_000 * hour

func key(k string) ids.Span { return ids.UserSpan([]byte(k), nil) }

func span(from, to string) ids.Span {
	s := ids.UserSpan([]byte(from), []byte(to))
	if to == "" {
		s.End = ids.UserSpace.End
	}
	return s
}

func sumOf(columns []Column) (sum Counts) {
	for _, c := range columns {
		for i := range c.Buckets {
			sum.add(&c.Buckets[i].Counts)
		}
	}
	return sum
}

// randomKey returns a key of any shape: a path, a flat one, a long one, or one without printable bytes.
func randomKey(rng *rand.Rand) string {
	switch rng.IntN(8) {
	case 0:
		return strings.Repeat("\xff", rng.IntN(100))
	case 1:
		return fmt.Sprint("/long/", strings.Repeat("x", rng.IntN(200)), rng.IntN(10))
	case 2:
		return fmt.Sprint("flat", rng.IntN(1000))
	}
	return fmt.Sprintf("/registry/%c/%d/%d", 'a'+rng.IntN(8), rng.IntN(20), rng.IntN(1000))
}

// randomLoads makes loads of ranges, and notes of some of them.
func randomLoads(rng *rand.Rand, s *Sampler) (loads []Load, sum Counts) {
	for range rng.IntN(8) {
		l := Load{Source: ids.RangeID(rng.IntN(5))}
		if from, to := randomKey(rng), randomKey(rng); from < to {
			l.Span = span(from, to)
		}
		for k := range l.Counts {
			l.Counts[k] = rng.Uint64N(1 << rng.IntN(40))
		}
		for range rng.IntN(50) {
			keys := key(randomKey(rng))
			if from, to := randomKey(rng), randomKey(rng); from < to && rng.IntN(3) == 0 {
				keys = span(from, to)
			}
			kind := []int{Writes, Reads, Events}[rng.IntN(3)]
			s.Note(kind, l.Source, keys, 1+rng.Uint64N(32), rng.IntN(1000))
		}
		sum.add(&l.Counts)
		if rng.IntN(3) == 0 {
			s.Left(l)
		} else {
			loads = append(loads, l)
		}
	}
	return loads, sum
}

// TestSums: after random loads of 26 hours, the sums of all columns are those of the loads, although minutes
// have become hours. So are the sums of tables that are made of the columns of several nodes.
func TestSums(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("long and single-threaded")
	}
	rng := random(t)
	var want Counts
	rings, now := []*Ring{{}, {}}, int64(start)
	for now < start+26*hour {
		width := int64(minute)
		if now >= start+hour && now < start+22*hour {
			width = 10 * minute
		}
		for _, r := range rings {
			var s Sampler
			loads, sum := randomLoads(rng, &s)
			r.Add(Column{From: now, To: now + width, Revision: now, Buckets: s.Fold(loads)})
			want.add(&sum)
		}
		now += width
	}
	var got Counts
	for _, r := range rings {
		columns := r.Columns(0, now)
		sum := sumOf(columns)
		got.add(&sum)
		for i, c := range columns {
			if i > 0 && c.From != columns[i-1].To || c.Revision != c.From {
				t.Errorf("column %d is from %d to %d at revision %d", i, c.From, c.To, c.Revision)
			}
		}
		if n := len(columns); n > 2*60+10+22*6+6+2 {
			t.Errorf("%d columns are left", n)
		}
	}
	if got != want {
		t.Fatalf("the columns have %v, want %v", got, want)
	}
	for kind := range kinds {
		for _, width := range []uint32{1, 7, 300} {
			req, err := Complete(&pontoonpb.HeatRequest{
				Kind: pontoonpb.HeatKind(kind), FromUnix: start, ToUnix: now,
				Columns: width, Rows: 1 + rng.Uint32N(300),
			}, now)
			if err != nil {
				t.Fatal(err)
			}
			var nodes []*pontoonpb.HeatNode
			for _, r := range rings {
				nodes = append(nodes, r.Answer(req, 100_000))
			}
			table, sum := Merge(req, nodes), 0.0
			for i, v := range table.Heat {
				c := table.Columns[i%len(table.Columns)]
				// The last column may begin before the time that was asked for.
				sum += float64(v) * float64(min(c.ToUnix, now)-max(c.FromUnix, start))
			}
			if want := float64(want[kind]); sum < 0.999*want || sum > 1.001*want {
				t.Errorf("kind %d in %d columns: the table has %g, want %g", kind, width, sum, want)
			}
		}
	}
}

// TestMemory: whatever the keys are, two weeks of busy columns stay below 8 MiB, with the notes of a minute.
func TestMemory(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("long and single-threaded")
	}
	rng := random(t)
	r, width := &Ring{}, int64(hour)
	end := int64(start + 15*day)
	for now := int64(start); now < end; now += width {
		switch {
		case now >= end-3*hour:
			width = minute
		case now >= end-26*hour:
			width = 10 * minute
		}
		b := []Bucket{{}}
		for last := ""; len(b) < 600; last = b[len(b)-1].Start {
			next := make([]byte, keyBytesMax)
			for i := range next {
				next[i] = byte(rng.Uint32())
			}
			next[0], next[1] = byte(len(b)>>8), byte(len(b))
			if string(next) > last {
				counts := Counts{rng.Uint64(), rng.Uint64(), rng.Uint64(), rng.Uint64()}
				b = append(b, Bucket{string(next), counts})
			}
		}
		r.Add(Column{From: now, To: now + width, Buckets: b})
	}
	bytes := 0
	for _, p := range r.mu.columns {
		bytes += cap(p.data) + 64
	}
	const notes = 3 * notesMax * (2*keyBytesMax + 64)
	t.Logf("%d columns of %d bytes", len(r.mu.columns), bytes)
	if bytes < 1<<20 || bytes+notes > 8<<20 {
		t.Errorf("%d bytes, and %d of notes", bytes, notes)
	}
	if first := r.mu.columns[0].from; first < end-keptFor-hour {
		t.Errorf("a column of %d seconds ago is left", end-first)
	}
}

// TestShape: 80 % of the writes and 60 % of the bytes are for one prefix, and its rows have that share. The
// range is split and merged meanwhile, and clients go round their keys, which must not deceive the notes.
func TestShape(t *testing.T) {
	for _, perMinute := range []int{40, 3000} {
		r, now := &Ring{}, int64(start)
		whole, left, right := new(Counter), new(Counter), new(Counter)
		var s Sampler
		for m := range 3 * 60 {
			c, bytes := [3]*Counter{whole, left, right}, [3]uint64{}
			for i := range perMinute {
				k, size, source := fmt.Sprintf("/b/hot/%02d", i%64), 75, 0
				if i%5 == 0 {
					k, size = fmt.Sprintf("/%c/%d", "ac"[i/5%2], i%100), 200
				}
				if m%3 == 1 { // the range is cut in two
					source = 1
					if k >= "/b/hot/30" {
						source = 2
					}
				}
				bytes[source] += uint64(size)
				if _, stands := c[source].Add(); stands > 0 {
					s.Note(Writes, ids.RangeID(source), key(k), stands, size)
				}
			}
			var loads []Load
			for i, c := range c {
				l := Load{Source: ids.RangeID(i)}
				l.Span = []ids.Span{{}, span("", "/b/hot/30"), span("/b/hot/30", "")}[i]
				l.Counts[Writes], l.Counts[Bytes] = c.Take(), bytes[i]
				loads = append(loads, l)
			}
			r.Add(Column{From: now, To: now + minute, Buckets: s.Fold(loads)})
			now += minute
		}
		for kind, want := range map[int]float64{Writes: 0.8, Bytes: 0.6} {
			req := &pontoonpb.HeatRequest{Kind: pontoonpb.HeatKind(kind), FromUnix: start, Rows: 50}
			req, err := Complete(req, now+minute)
			if err != nil {
				t.Fatal(err)
			}
			table := Merge(req, []*pontoonpb.HeatNode{r.Answer(req, 1<<20)})
			if got := shareOf(table, "/b/hot/"); got < want-0.03 || got > want+0.03 {
				t.Errorf("%d writes a minute, kind %d: %.3f of the heat is the prefix's, want %.2f",
					perMinute, kind, got, want)
			}
		}
	}
}

// shareOf returns the share of the rows whose keys all have a prefix.
func shareOf(table *pontoonpb.HeatResponse, prefix string) float64 {
	var all, part float64
	for i, v := range table.Heat {
		row := i / len(table.Columns)
		next := ""
		if row+1 < len(table.Rows) {
			next = string(table.Rows[row+1].Start)
		}
		all += max(float64(v), 0)
		if strings.HasPrefix(Prefix(string(table.Rows[row].Start), next), prefix) {
			part += max(float64(v), 0)
		}
	}
	return part / all
}

// TestUnknown: times that no node has counted are below zero, and a node that was down for a part of the time
// does not make the others' heat smaller.
func TestUnknown(t *testing.T) {
	busy := func(from, to int64) Column {
		b := []Bucket{{}, {"/a/", Counts{uint64(to-from) * 3}}, {"/a0", Counts{}}}
		return Column{From: from, To: to, Buckets: b}
	}
	a, b := &Ring{}, &Ring{}
	a.Add(busy(start+minute, start+2*minute))
	a.Add(busy(start+3*minute, start+4*minute))
	b.Add(busy(start+3*minute+20, start+4*minute))
	req, err := Complete(&pontoonpb.HeatRequest{FromUnix: start, ToUnix: start + 4*minute}, start+hour)
	if err != nil {
		t.Fatal(err)
	}
	table := Merge(req, []*pontoonpb.HeatNode{a.Answer(req, 1<<20), b.Answer(req, 1<<20)})
	var got []string
	for i, row := range table.Rows {
		got = append(got, fmt.Sprintf("%s %v", row.Start, table.Heat[4*i:4*i+4]))
	}
	if want := " [-1 0 -1 0];/a/ [-1 3 -1 6];/a0 [-1 0 -1 0]"; strings.Join(got, ";") != want {
		t.Errorf("the table is %q, want %q", got, want)
	}
}

// TestFilter: a table of a prefix has the heat of the prefix alone.
func TestFilter(t *testing.T) {
	var s Sampler
	l := Load{Source: 3, Counts: Counts{100}}
	for _, k := range []string{"/a/1", "/b/1", "/b/2", "/b/3", "/c/1"} {
		s.Note(Writes, 3, key(k), 1, 0)
	}
	r := &Ring{}
	r.Add(Column{From: start, To: start + minute, Buckets: s.Fold([]Load{l})})
	for _, tc := range []struct {
		key, end string
		want     float32
	}{
		{"/b/", "/b0", 60}, {"/b/2", "", 20}, {"/b/", "\x00", 80}, {"", "/b/", 20}, {"/d/", "/d0", 0},
	} {
		req, err := Complete(&pontoonpb.HeatRequest{
			Key: []byte(tc.key), RangeEnd: []byte(tc.end), FromUnix: start, ToUnix: start + minute, Rows: 100,
		}, start+hour)
		if err != nil {
			t.Fatal(err)
		}
		table, sum := Merge(req, []*pontoonpb.HeatNode{r.Answer(req, 1<<20)}), float32(0)
		for _, v := range table.Heat {
			sum += v * minute
		}
		if sum < tc.want-0.01 || sum > tc.want+0.01 || string(table.Rows[0].Start) != tc.key {
			t.Errorf("[%q, %q): %g writes from %q, want %g",
				tc.key, tc.end, sum, table.Rows[0].Start, tc.want)
		}
	}
}

// TestComplete: what cannot be answered is refused with the reason.
func TestComplete(t *testing.T) {
	for want, r := range map[string]*pontoonpb.HeatRequest{
		"kind":             {Kind: 9},
		"negative":         {FromUnix: -1},
		"empty time range": {FromUnix: start, ToUnix: start},
		"after a minute":   {FromUnix: start + 30},
		"empty key range":  {Key: []byte("b"), RangeEnd: []byte("a")},
	} {
		if _, err := Complete(r, start+40); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %q", r, err, want)
		}
	}
	r, err := Complete(&pontoonpb.HeatRequest{FromUnix: 1, Columns: 2, Rows: 1 << 30}, start)
	if err != nil || r.Rows != rowsMax || len(columnsOf(r)) > 2 {
		t.Errorf("%v, %v", r, err)
	}
}

// TestDamaged: a file with any damage is refused, and a whole one gives the same columns.
func TestDamaged(t *testing.T) {
	longtest.Skip(t)
	rng := random(t)
	r := &Ring{}
	for i := range int64(3) {
		var s Sampler
		loads, _ := randomLoads(rng, &s)
		r.Add(Column{From: start + i*minute, To: start + (i+1)*minute, Revision: 7, Buckets: s.Fold(loads)})
	}
	file := r.Encode()
	again, err := Decode(file)
	if err != nil || !bytes.Equal(again.Encode(), file) || len(again.Columns(0, start+day)) != 3 {
		t.Fatalf("read again: %v", err)
	}
	for i := range file {
		bad := bytes.Clone(file)
		bad[i] ^= 1 << rng.IntN(8)
		if _, err := Decode(bad); err == nil {
			t.Errorf("byte %d is wrong, and the file is read", i)
		}
		if _, err := Decode(file[:i]); err == nil {
			t.Errorf("%d bytes are read as a file", i)
		}
	}
	// The checksum does not help against a wrong length that was written so.
	buckets := appendBuckets(nil, r.Columns(0, start+day)[0].Buckets)
	for range 10_000 {
		bad := bytes.Clone(buckets)
		for range 1 + rng.IntN(3) {
			bad[rng.IntN(len(bad))] = byte(rng.Uint32())
		}
		if b, err := readBuckets(bad); err == nil && b[0].Start != "" {
			t.Fatal("buckets do not cover all keys")
		}
	}
}

// TestClockSetBack: the columns of a time that has not come yet are dropped, and the next are kept.
func TestClockSetBack(t *testing.T) {
	r, b := &Ring{}, []Bucket{{Counts: Counts{1}}}
	for _, at := range []int64{start, start + minute, start + hour, start + 2*minute, start + 3*minute} {
		r.Add(Column{From: at, To: at + minute, Buckets: b})
	}
	if c := r.Columns(0, start+day); len(c) != 4 || c[3].To != start+4*minute {
		t.Errorf("the columns are %v", c)
	}
}

func TestPrefix(t *testing.T) {
	for _, tc := range [][3]string{
		{"/a/", "/a0", "/a/"}, {"/a/05", "/a/10", "/a/"}, {"k", "k\x00", "k"}, {"", "a", ""}, {"a", "", ""},
		{"/a/\xff", "/a0", "/a/\xff"}, {"/a/1", "/b/1", "/"}, {"\xff", "\xff\xff", "\xff"},
	} {
		if got := Prefix(tc[0], tc[1]); got != tc[2] {
			t.Errorf("[%q, %q): %q, want %q", tc[0], tc[1], got, tc[2])
		}
	}
}

// The console links a row to the range of its start key, so a busy row must not begin at the first key of an idle keyspace.
func TestReduceKeepsIdleStart(t *testing.T) {
	for most := 1; most < 50; most++ {
		buckets := []Bucket{{}}
		for i := range 50 {
			buckets = append(buckets, Bucket{Start: fmt.Sprintf("/orders/%02d", i), Counts: Counts{1}})
		}
		got := reduce(buckets, most)
		if len(got) != most || most > 1 && got[1].Start != "/orders/00" {
			t.Errorf("at most %d buckets: got %v", most, got)
		}
	}
}
