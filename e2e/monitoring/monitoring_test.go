package monitoring

import (
	"encoding/json"
	"flag"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
)

var within = flag.Duration("monitoring.within", time.Minute, "how long the alerts of a fault may take")

// alarms evaluates all alerts.
type alarms struct {
	t     *testing.T
	p     *prometheus
	rules []rule
}

// firing returns the alerts whose expression is true, with the first series of each.
func (a *alarms) firing() map[string]string {
	out := map[string]string{}
	for _, r := range a.rules {
		if found := a.p.query(hurry(r.Expr)); len(found) > 0 {
			out[r.Alert] = found[0].String()
		}
	}
	return out
}

// steady is how many times in a row, a second apart, the alerts have to be the expected ones.
const steady = 3

// expect waits until the given alerts are true, and no others. One with a question mark may be either.
func (a *alarms) expect(when string, want ...string) {
	a.t.Helper()
	begun, times := time.Now(), 0
	for {
		got := a.firing()
		if slices.Equal(slices.Sorted(maps.Keys(got)), expected(want, got)) {
			times++
		} else {
			times = 0
		}
		if times == steady {
			a.t.Logf("%s: after %v these are true: %q", when, time.Since(begun).Round(time.Second), want)
			return
		}
		if time.Since(begun) > *within {
			a.t.Fatalf("%s: after %v these alerts should be true: %q\nand these are: %q",
				when, *within, want, got)
		}
		time.Sleep(time.Second)
	}
}

// expected returns the alerts that have to be true, given those that are. It is sorted.
func expected(want []string, got map[string]string) (out []string) {
	for _, name := range want {
		name, optional := strings.CutSuffix(name, "?")
		if _, there := got[name]; there || !optional {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// TestRulesOnCluster checks etcd's rules and ours, on a cluster at rest and with one fault after the other.
func TestRulesOnCluster(t *testing.T) {
	program(t, "prometheus")
	ours, recordings := ourRules(t)
	a := &alarms{t: t, rules: slices.Concat(etcdAlerts(t), ours)}
	nodes := startCluster(t, 3, func(cfg *node.Config) { cfg.InitialSplits = [][]byte{[]byte("m")} })
	load := startLoad(t, nodes...)
	scheduleBackups(t, nodes[0])
	setAdoption(t, nodes[0], adopt.Following)
	a.p = startPrometheus(t, nodes)
	a.awaitData(recordings)
	a.expect("at rest")
	setAdoption(t, nodes[0], adopt.Opening)
	a.expect("a cut is incomplete", "PontoonAdoptionBehind", "PontoonNodeProblem")
	setAdoption(t, nodes[0], adopt.Done)
	a.expect("the adoption is done")
	load.stop()
	a.await("all requests to be answered", `sum(etcd_server_proposals_pending) == 0`)
	a.await("all entries to be applied",
		`sum(etcd_server_proposals_committed_total - etcd_server_proposals_applied_total) == 0`)

	// The leaders are on the sequencer's node. The faults concern the others, and the load the leaders.
	leader := slices.IndexFunc(nodes, func(n *testNode) bool { return n.node.Sequencer() == n.node.ID() })
	if leader < 0 {
		t.Fatal("no node is the sequencer")
	}
	others := slices.Delete(slices.Clone(nodes), leader, leader+1)
	load = startLoad(t, nodes[leader])

	others[0].syncTime.Store(int64(600 * time.Millisecond))
	a.expect("one disk is slow", "etcdHighFsyncDurations", "PontoonDiskSlow")
	others[0].syncTime.Store(0)
	a.expect("the disk is quick again")
	load.stop()

	others[0].full.Store(true)
	// It still grows a little, and the least growth is too much for a full disk.
	a.expect("one disk is full",
		"etcdDatabaseQuotaLowSpace", "PontoonDiskFullSoon", "etcdExcessiveDatabaseGrowth?")
	others[0].full.Store(false)
	a.expect("the disk has space again")

	if err := others[0].node.Close(); err != nil {
		t.Fatal(err)
	}
	a.expect("one node is dead", "etcdMembersDown", "PontoonRangesThin", "PontoonNoNodeMayFail")
	if err := others[1].node.Close(); err != nil {
		t.Fatal(err)
	}
	a.expect("there is no majority",
		"etcdMembersDown", "etcdInsufficientMembers", "etcdNoLeader", "PontoonNoSequencer")
	c := newClient(t, nodes[leader])
	defer func() { _ = c.Close() }()
	if _, err := c.Put(t.Context(), "a", ""); err == nil {
		t.Error("a put succeeds without a majority")
	}
	a.await("the failed put to be counted", `sum(etcd_server_proposals_failed_total) == 1`)
}

// scheduleBackups sets a schedule, without which backups have no metrics.
func scheduleBackups(t *testing.T, n *testNode) {
	t.Helper()
	s := job.ScheduleSetting(t.TempDir(), &job.Schedule{
		Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour,
	})
	if err := n.node.PutSetting(t.Context(), s.Name, s.Value); err != nil {
		t.Fatal(err)
	}
}

// setAdoption records an adoption that no adopter works on. Its source is a snapshot, so the copy cannot fall behind.
func setAdoption(t *testing.T, n *testNode, phase adopt.Phase) {
	t.Helper()
	c := newClient(t, n)
	defer func() { _ = c.Close() }()
	record, _ := json.Marshal(adopt.Record{Name: "a", From: adopt.Source{Snapshot: "a.db"}, Phase: phase})
	if _, err := c.Put(t.Context(), adopt.RecordPrefix+"a", string(record)); err != nil {
		t.Fatal(err)
	}
	closed, _ := json.Marshal([]gate.Span{gate.Prefix("adopted/")})
	if err := n.node.PutSetting(t.Context(), gate.ClosedSetting+"a", closed); err != nil {
		t.Fatal(err)
	}
}

// await waits until an expression is true.
func (a *alarms) await(what, expr string) {
	a.t.Helper()
	for begun := time.Now(); len(a.p.query(expr)) == 0; time.Sleep(time.Second) {
		if time.Since(begun) > *within {
			a.t.Fatalf("waited for %s in vain: %s", what, expr)
		}
	}
}

// awaitData waits until there is a result for everything that a rule or a dashboard asks for.
func (a *alarms) awaitData(recordings []rule) {
	t := a.t
	var queries []string
	for _, r := range a.rules {
		queries = append(queries, selectors(r.Expr)...)
	}
	for _, r := range recordings {
		queries = append(queries, r.Expr, r.Record)
	}
	fill := strings.NewReplacer("$job", jobName, "$cluster", jobName, "$__rate_interval", "5m")
	for _, q := range slices.Concat(dashboardQueries(t), etcdQueries(t)) {
		queries = append(queries, fill.Replace(q))
	}
	queries = slices.Compact(slices.Sorted(slices.Values(queries)))
	all := len(queries)
	for begun := time.Now(); ; time.Sleep(time.Second) {
		queries = slices.DeleteFunc(queries, func(q string) bool { return len(a.p.query(hurry(q))) > 0 })
		if len(queries) == 0 {
			t.Logf("after %v there is data for all %d queries", time.Since(begun).Round(time.Second), all)
			return
		}
		if time.Since(begun) > *within {
			t.Fatalf("after %v there is no data for these queries:\n%s", *within, strings.Join(queries, "\n"))
		}
	}
}
