package quota

import (
	"context"
	"errors"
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

func user(name string) func() string { return func() string { return name } }

// TestSettings: a quota survives being a setting, and what is none is refused with the reason.
func TestSettings(t *testing.T) {
	for _, q := range []Quota{
		{Prefix: "/a/", Limits: Limits{Bytes: 1, Keys: 2, Writes: 3, Watchers: 4}},
		{User: "u", Limits: Limits{Writes: 3}},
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
		states = append(states, state(Quota{Prefix: p, Limits: Limits{Keys: 1}}, &pontoonpb.QuotaState{}))
	}
	states = append(states, state(Quota{Prefix: "/b/w", Limits: Limits{Writes: 1}}, &pontoonpb.QuotaState{}))
	table.Update(states)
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
		q := Quota{Prefix: "/a/", Limits: Limits{Writes: 100}}
		table.Update([]*pontoonpb.QuotaState{state(q, &pontoonpb.QuotaState{WriteShare: 100})})
		put := func(ctx context.Context, key string) error {
			return table.AdmitWrite(ctx, Write{Keys: [][]byte{[]byte(key)}, User: user("")})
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
	a := Quota{Prefix: "/a/", Limits: Limits{Watchers: 5}}
	u := Quota{User: "u", Limits: Limits{Watchers: 1}}
	update := func(elsewhere int64) {
		table.Update([]*pontoonpb.QuotaState{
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
	if d := table.Demand(); d[0].Watchers != 1 || d[1].Watchers != 0 {
		t.Errorf("after two have ended: %v", d)
	}
	update(4)
	if table.AdmitWatch([]byte("/a/1"), user("v")) == nil {
		t.Error("the watchers of other nodes do not count")
	}
}

// TestAdmitWriteNow: a request that one of its quotas would delay takes nothing from the others.
func TestAdmitWriteNow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		limit := func(q Quota) *pontoonpb.QuotaState {
			q.Writes = 1
			return state(q, &pontoonpb.QuotaState{WriteShare: 1})
		}
		table.Update([]*pontoonpb.QuotaState{limit(Quota{Prefix: "/a/"}), limit(Quota{User: "u"})})
		for i, c := range []struct {
			key, user string
			want      bool
		}{
			{"/b/", "u", true}, {"/a/", "u", false}, {"/a/", "v", true}, {"/a/", "v", false}, {"/b/", "v", true},
		} {
			if got := table.AdmitWriteNow(Write{Keys: [][]byte{[]byte(c.key)}, User: user(c.user)}); got != c.want {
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
