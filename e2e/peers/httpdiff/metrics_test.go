package httpdiff

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/peers/single"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// absent are etcd's metrics that a node does not have. docs/develop/differences-from-etcd.md has the reasons.
var absent = []string{
	"etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
	"etcd_debugging_disk_backend_commit_spill_duration_seconds",
	"etcd_debugging_disk_backend_commit_write_duration_seconds",
	"etcd_debugging_lease_ttl_total",
	"etcd_debugging_mvcc_db_compaction_last",
	"etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
	"etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
	"etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
	"etcd_debugging_mvcc_keys_total",
	"etcd_debugging_mvcc_pending_events_total",
	"etcd_debugging_mvcc_total_put_size_in_bytes",
	"etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
	"etcd_debugging_server_watch_send_loop_progress_duration_seconds",
	"etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
	"etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
	"etcd_debugging_snap_save_marshalling_duration_seconds",
	"etcd_debugging_snap_save_total_duration_seconds",
	"etcd_debugging_store_expires_total",
	"etcd_debugging_store_watch_requests_total",
	"etcd_debugging_store_watchers",
	"etcd_disk_backend_defrag_duration_seconds",
	"etcd_disk_backend_snapshot_duration_seconds",
	"etcd_disk_defrag_inflight",
	"etcd_disk_wal_write_duration_seconds",
	"etcd_mvcc_db_open_read_transactions",
	"etcd_mvcc_hash_duration_seconds",
	"etcd_mvcc_hash_rev_duration_seconds",
	"etcd_network_known_peers",
	"etcd_server_apply_duration_seconds",
	"etcd_server_feature_enabled",
	"etcd_server_healthcheck",
	"etcd_server_healthchecks_total",
	"etcd_server_learner_promote_successes",
	"etcd_server_range_duration_seconds",
	"etcd_server_read_indexes_failed_total",
	"etcd_server_request_duration_seconds",
	"etcd_server_slow_read_indexes_total",
	"etcd_server_snapshot_apply_in_progress_total",
	"etcd_snap_db_fsync_duration_seconds",
	"etcd_snap_db_save_total_duration_seconds",
	"etcd_snap_fsync_duration_seconds",
}

// counted are metrics that are the same on both servers after the same requests. Each cluster has one node.
// etcd_mvcc_range_total is not: etcd adds reads of its own.
var counted = []string{
	"etcd_debugging_lease_granted_total",
	"etcd_debugging_lease_renewed_total",
	"etcd_debugging_lease_revoked_total",
	"etcd_debugging_mvcc_compact_revision",
	"etcd_debugging_mvcc_current_revision",
	"etcd_debugging_mvcc_events_total",
	"etcd_debugging_mvcc_slow_watcher_total",
	"etcd_debugging_mvcc_watch_stream_total",
	"etcd_debugging_mvcc_watcher_total",
	"etcd_mvcc_delete_total",
	"etcd_mvcc_put_total",
	"etcd_mvcc_txn_total",
	calls("grpc_server_msg_received_total", "Txn", "etcdserverpb.KV", "unary"),
	calls("grpc_server_msg_received_total", "Watch", "etcdserverpb.Watch", "bidi_stream"),
	calls("grpc_server_msg_sent_total", "Put", "etcdserverpb.KV", "unary"),
}

// calls names a series of a method.
func calls(metric, method, service, kind string) string {
	return fmt.Sprintf("%s{grpc_method=%q,grpc_service=%q,grpc_type=%q}", metric, method, service, kind)
}

// TestMetrics: a node has etcd's metrics under etcd's names, and they mean the same.
func TestMetrics(t *testing.T) {
	etcd := embedded.Start(t, 128).Clients[0].Addr().String()
	reg := node.NewRegistry("test")
	pontoon := single.Start(t, func(c *node.Config) { c.Registerer, c.Gatherer = reg, reg }).ClientAddr()
	var before [2]map[string]float64 // tests before this one have used the metrics of etcd's package
	for i, addr := range []string{etcd, pontoon} {
		_, before[i] = scrape(t, addr)
		cli := use(t, addr)
		defer func() { _ = cli.Close() }()
	}
	var theirs, ours []string
	for wait := time.Millisecond; ; wait *= 2 { // etcd counts an event after it was sent
		var after [2]map[string]float64
		theirs, after[0] = scrape(t, etcd)
		ours, after[1] = scrape(t, pontoon)
		var wrong []string
		for _, name := range counted {
			want, got := after[0][name]-before[0][name], after[1][name]-before[1][name]
			if _, ok := after[1][name]; !ok || got != want {
				wrong = append(wrong, fmt.Sprintf("%s: %v, etcd's %v", name, got, want))
			}
		}
		if len(wrong) == 0 {
			break
		}
		if wait > 5*time.Second {
			t.Errorf("the same requests add to\n%s", strings.Join(wrong, "\n"))
			break
		}
		time.Sleep(wait)
	}
	for _, name := range theirs {
		if !slices.Contains(ours, name) && !slices.Contains(absent, name) && !strings.HasPrefix(name, "promhttp_") {
			t.Errorf("%s is not there, and not in the list of those that are absent", name)
		}
	}
	for _, name := range absent {
		if slices.Contains(ours, name) {
			t.Errorf("%s is there, and in the list of those that are absent", name)
		}
	}
}

// use sends requests that change each of the metrics in counted.
func use(t *testing.T, addr string) *clientv3.Client {
	t.Helper()
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{addr}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	ctx := t.Context()
	do := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	watcher := cli.Watch(ctx, "a", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-watcher
	do(cli.Put(ctx, "a", "1"))
	do(cli.Put(ctx, "a", "2"))
	do(cli.Get(ctx, "a"))
	do(cli.Get(ctx, "", clientv3.WithPrefix()))
	do(cli.Txn(ctx).Then(clientv3.OpPut("a", "3")).Commit())
	do(cli.Txn(ctx).Then(
		clientv3.OpPut("b", "1"), clientv3.OpGet("a"),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("c", "1"), clientv3.OpDelete("a")}, nil),
	).Commit())
	l, err := cli.Grant(ctx, 600)
	do(l, err)
	do(cli.KeepAliveOnce(ctx, l.ID))
	do(cli.Revoke(ctx, l.ID))
	do(cli.Compact(ctx, 4, clientv3.WithCompactPhysical()))
	for n := 0; n < 4; { // the last event of a
		n += len((<-watcher).Events)
	}
	return cli
}

var metricLine = regexp.MustCompile(`(?m)^(?:# TYPE (\S+) .*|([^#].*) (\S+))$`)

// scrape returns the names of a server's metrics in order, and the value of each series.
func scrape(t *testing.T, addr string) (names []string, values map[string]float64) {
	t.Helper()
	resp, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	values = map[string]float64{}
	for _, m := range metricLine.FindAllStringSubmatch(string(body), -1) {
		if m[1] != "" {
			names = append(names, m[1])
		} else if values[m[2]], err = strconv.ParseFloat(m[3], 64); err != nil {
			t.Errorf("%s: %v", m[0], err)
		}
	}
	slices.Sort(names)
	return names, values
}
