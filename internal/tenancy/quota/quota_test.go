package quota

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func state(q Quota, s *pontoonpb.QuotaState) *pontoonpb.QuotaState {
	s.Quota, s.Limits = q.Setting(), q.Value()
	return s
}

func (t *Table) set(states []*pontoonpb.QuotaState) {
	t.Update(&pontoonpb.PlacementReply{Quotas: states, QuotaDigest: t.Digest() + 1})
}

func user(name string) func() string { return func() string { return name } }

// TestSettings: a quota survives being a setting, and what is none is refused with the reason.
func TestSettings(t *testing.T) {
	for _, q := range []Quota{
		{Prefix: "/a/", Bytes: 1, Keys: 2, Writes: 3, Watchers: 4},
		{User: "u", Writes: 3},
	} {
		got, ok, err := Parse(q.Setting(), q.Value())
		if got != q || !ok || err != nil {
			t.Errorf("%+v became %+v, %v, %v", q, got, ok, err)
		}
	}
	for _, c := range []struct{ name, value, want string }{
		{"quota/prefix//a/", "x", "invalid character"},
		{"quota/prefix//a/", `{}`, "needs a limit"},
		{"quota/prefix//a/", `{"keys": -1}`, "a positive number"},
		{"quota/prefix/", `{"keys": 1}`, "either a key prefix or a user"},
		{"quota/prefix//a/", `{"connections": 1}`, "only to a user"},
		{"quota/user/u", `{"keys": 1}`, "apply only to a prefix"},
	} {
		if _, ok, err := Parse(c.name, []byte(c.value)); ok || err == nil ||
			!strings.Contains(err.Error(), c.want) {
			t.Errorf("%s = %s: %v, %v, want %q", c.name, c.value, ok, err, c.want)
		}
	}
	for _, c := range []struct{ name, value string }{{"balance", "{}"}, {"quota/prefix//a/", ""}} {
		if _, ok, err := Parse(c.name, []byte(c.value)); ok || err != nil {
			t.Errorf("%s = %q: %v, %v", c.name, c.value, ok, err)
		}
	}
	odd := []Quota{{User: "u"}, {Prefix: "user u"}, {Prefix: `"user u"`}, {Prefix: "a\n"}, {Prefix: `a\n`}}
	var names []string
	for i := range odd {
		names = append(names, odd[i].String())
	}
	slices.Sort(names)
	if len(slices.Compact(names)) != len(odd) {
		t.Errorf("two quotas have the same name: %q", names)
	}
}

// TestMeasured: a range counts for the prefixes that it has a part of, nested ones included, and for no
// others.
func TestMeasured(t *testing.T) {
	var table Table
	var states []*pontoonpb.QuotaState
	for _, p := range []string{"/", "/a/", "/a/x/", "/b/", "/c/", "\xc3\xbf"} {
		states = append(states, state(Quota{Prefix: p, Keys: 1}, &pontoonpb.QuotaState{}))
	}
	states = append(states, state(Quota{Prefix: "/b/w", Writes: 1}, &pontoonpb.QuotaState{}))
	table.set(states)
	for _, c := range []struct{ from, to, want string }{
		{"/a/", "/b/", "/ /a/ /a/x/"},
		{"/a/m", "/a/n", "/ /a/"},
		{"/a/x/1", "/b/2", "/ /a/ /a/x/ /b/"},
		{"/d", "/e", "/"},
		{"", "/", ""},
		{"z", "\xff", "\xc3\xbf"},
	} {
		var got []string
		for _, m := range table.Measured(ids.UserSpan([]byte(c.from), []byte(c.to))) {
			got = append(got, string(ids.EtcdKey(m.Span.Start)))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("[%q, %q) counts for %q, want %q", c.from, c.to, got, c.want)
		}
	}
	if table.Measured(ids.SystemSpan) != nil {
		t.Error("the system space counts")
	}
}

// TestWrites: writes above the limit wait, and are refused if they would wait for more than a second. A
// client that gives up leaves its turn to others.
func TestWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		q := Quota{Prefix: "/a/", Writes: 100}
		table.set([]*pontoonpb.QuotaState{state(q, &pontoonpb.QuotaState{WriteShare: 100})})
		put := func(ctx context.Context, key string) error {
			return table.Admit(ctx, Request{Writes: [][]byte{[]byte(key)}, User: user("")})
		}
		ctx, began := context.Background(), time.Now()
		for range 500 {
			if err := put(ctx, "/a/1"); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took < 4800*time.Millisecond || took > 5*time.Second {
			t.Errorf("500 writes took %v", took)
		}
		time.Sleep(time.Second)
		results := make(chan error, 1000)
		leave, cancel := context.WithCancel(ctx)
		for range 1000 {
			go func() { results <- put(leave, "/a/1") }()
		}
		synctest.Wait()
		if n := len(results); n < 880 || n > 910 { // 10 at once, 100 wait
			t.Errorf("%d of 1000 writes were answered at once", n)
		}
		if err := put(ctx, "/a/1"); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("a write that would wait too long: %v", err)
		}
		began = time.Now()
		if err := put(ctx, "/b/1"); err != nil || time.Since(began) > 0 {
			t.Errorf("another prefix: %v after %v", err, time.Since(began))
		}
		cancel()
		synctest.Wait()
		if err := put(ctx, "/a/1"); err != nil || time.Since(began) > 20*time.Millisecond {
			t.Errorf("after the others gave up: %v after %v", err, time.Since(began))
		}
	})
}

// TestWatchers: a quota counts the watchers of all nodes, and those of a user apart from those of a prefix.
func TestWatchers(t *testing.T) {
	var table Table
	a := Quota{Prefix: "/a/", Watchers: 5}
	u := Quota{User: "u", Watchers: 1}
	update := func(elsewhere int64) {
		table.set([]*pontoonpb.QuotaState{
			state(a, &pontoonpb.QuotaState{WatchersElsewhere: elsewhere}), state(u, &pontoonpb.QuotaState{}),
		})
	}
	update(2)
	for i, c := range []struct {
		key, user string
		ok        bool
	}{
		{"/a/1", "v", true}, {"/a/1", "u", true}, {"/a/1", "u", false}, {"/b/1", "u", false},
		{"/a/1", "v", true}, {"/a/1", "v", false}, {"/b/1", "v", true},
	} {
		if err := table.AdmitWatch([]byte(c.key), user(c.user)); (err == nil) != c.ok {
			t.Errorf("watcher %d: %v", i, err)
		}
	}
	table.CountWatchers(func(count func([]byte, func() string)) { count([]byte("/a/1"), user("v")) })
	if d := table.Demand(); len(d) != 1 || d[0].Watchers != 1 {
		t.Errorf("after two have ended: %v", d)
	}
	update(4)
	if table.AdmitWatch([]byte("/a/1"), user("v")) == nil {
		t.Error("the watchers of other nodes do not count")
	}
}

// TestAdmitNow: a request that one of its quotas would delay takes nothing from the others.
func TestAdmitNow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		limit := func(q Quota) *pontoonpb.QuotaState {
			q.Writes = 1
			return state(q, &pontoonpb.QuotaState{WriteShare: 1})
		}
		table.set([]*pontoonpb.QuotaState{limit(Quota{Prefix: "/a/"}), limit(Quota{User: "u"})})
		for i, c := range []struct {
			key, user string
			want      bool
		}{
			{"/b/", "u", true}, {"/a/", "u", false}, {"/a/", "v", true}, {"/a/", "v", false}, {"/b/", "v", true},
		} {
			if got := table.AdmitNow(Request{Writes: [][]byte{[]byte(c.key)}, User: user(c.user)}); got != c.want {
				t.Errorf("write %d, of %s by %s: admitted %v", i, c.key, c.user, got)
			}
		}
		for _, d := range table.Demand() {
			if d.Writes != 1 {
				t.Errorf("%s has a demand of %v, want 1", d.Quota, d.Writes)
			}
		}
	})
}

// TestConnections: connections count from before the quota, and together with those to other nodes.
func TestConnections(t *testing.T) {
	var table Table
	admits := func(user string, want bool) {
		t.Helper()
		if err := table.AdmitConnection(user); (err == nil) != want {
			t.Errorf("%s with %v: %v", user, table.Connections(), err)
		}
	}
	admits("u", true)
	table.set([]*pontoonpb.QuotaState{state(Quota{User: "u", Connections: 3}, &pontoonpb.QuotaState{ConnectionsElsewhere: 1})})
	admits("u", true)
	admits("u", false)
	admits("v", true)
	table.ReleaseConnection("u")
	admits("u", true)
	if d := table.Demand(); len(d) != 1 || d[0].Connections != 2 {
		t.Errorf("the demand is %v", d)
	}
}

// TestFlatten: the flat list refuses exactly what some span refuses.
func TestFlatten(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var full []Full
		for range rng.IntN(6) {
			start := byte(rng.IntN(10))
			full = append(full, Full{ids.Span{Start: []byte{start}, End: []byte{start + 1 + byte(rng.IntN(5))}}, Level(1 + rng.IntN(2))})
		}
		for i := range byte(32) {
			key := []byte{i / 2}
			refuses := func(f Full) bool { return f.Refuses(key, i%2 == 0) }
			in := Within(Flatten(full), ids.Span{Start: key, End: ids.Next(key)})
			if len(in) > 1 || slices.ContainsFunc(in, refuses) != slices.ContainsFunc(full, refuses) {
				t.Fatalf("seed %d: key %d of %v is in %v", seed, key, full, in)
			}
		}
	}
}

// requestAmong returns the checks of one request among n quotas, half of users and half of full prefixes.
func requestAmong(n int) func() {
	var states []*pontoonpb.QuotaState
	for i := range n / 2 {
		for _, q := range []Quota{{Prefix: fmt.Sprintf("/t%05d/", i)}, {User: fmt.Sprint(i)}} {
			q.Reads, q.Writes = 1e12, 1e12
			states = append(states, state(q, &pontoonpb.QuotaState{ReadShare: 1e12, WriteShare: 1e12, Full: 1}))
		}
	}
	table, keys := &Table{}, [][]byte{[]byte("/t00003/key")}
	table.set(states)
	return func() {
		table.AdmitNow(Request{Reads: keys, Writes: keys, User: user("3")})
		From(table.Full(ids.UserSpace), ids.UserKey(keys[0]))
	}
}

func TestRequestAmongManyQuotas(t *testing.T) {
	if few, many := testing.AllocsPerRun(100, requestAmong(10)), testing.AllocsPerRun(100, requestAmong(Max)); many > few {
		t.Errorf("%v allocations among %d quotas, and %v among 10", many, Max, few)
	}
}

func BenchmarkRequest(b *testing.B) {
	for _, n := range []int{10, Max} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			request := requestAmong(n)
			for b.Loop() {
				request()
			}
		})
	}
}
