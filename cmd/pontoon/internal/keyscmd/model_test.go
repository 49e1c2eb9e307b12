package keyscmd

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestCommandsMatchModel runs each command beside a writer and under faults, and compares all keys of the cluster with
// a model after each. The writer starts after the command's base revision, so the model needs no order: its puts and
// deletes win, unless the command fails and names the key.
func TestCommandsMatchModel(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	c := startCluster(t, "/blue//p/b,/blue//p/c,/p/b,/p/c")
	lease, err := c.root.Grant(t.Context(), 3600)
	c.must(lease, err)
	for seed := range longtest.Seeds(longtest.Pick[uint64](1, 6)) {
		m := &model{cluster: c, rand: rand.New(rand.NewPCG(seed, 0)), seed: seed, lease: lease.ID}
		m.caller = callers[seed%uint64(len(callers))]
		m.populate()
		steps := []func(fault){m.load, m.dump, m.remove, m.undo, m.remove, m.load}
		faults := []fault{interruption, killedLeader, writeQuota, compaction, hangup, kill}
		if seed > 0 {
			steps = append(steps, m.undo, m.load, m.undo, m.dump, m.remove, m.undo)
			faults = append(faults, faults...)
			m.rand.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
		} else {
			faults[0], faults[1] = faults[1], faults[0] // so that the quick run has a failover during writes
		}
		for i, step := range steps {
			m.previous, m.before = m.before, m.verify()
			step(faults[i])
		}
		m.measure()
		m.loadBesideNewTenant()
	}
}

// caller is a way to reach the keys.
type caller struct {
	user, namespace string
	flags           []string
}

var callers = []caller{{user: "blue", namespace: "/blue/"}, {user: "root"}, {"root", "/blue/", []string{"--tenant=blue"}}}

type fault string

const (
	noFault      fault = "no fault"
	interruption fault = "interruption"
	hangup       fault = "SIGHUP"
	kill         fault = "SIGKILL"
	killedLeader fault = "killed leader"
	writeQuota   fault = "write quota"
	compaction   fault = "compaction"
)

var signals = map[fault]os.Signal{interruption: os.Interrupt, hangup: syscall.SIGHUP, kill: os.Kill}

const prefix = "/p/"

type value struct {
	data   string
	leased bool
}

// state is all keys of the cluster, by their full names.
type state struct {
	revision int64
	keys     map[string]value
}

type model struct {
	*cluster
	caller
	rand  *rand.Rand
	seed  uint64
	lease clientv3.LeaseID

	keys             map[string]value // what the cluster must have
	before, previous state            // before this step, and before the last one
	compacted        int64
	puts             int
}

// randomKey returns a key as the caller sees it.
func (m *model) randomKey() string {
	endings := []string{"", "\x00", "\xff\xfe", "é \"\n", "/x"}
	return fmt.Sprintf("%s%c/%d%s", prefix, 'a'+m.rand.IntN(3), m.rand.IntN(60), endings[m.rand.IntN(len(endings))])
}

func (m *model) randomValue() string {
	if m.rand.IntN(100) == 0 {
		return strings.Repeat("\xff0123456", 50_000+m.rand.IntN(100_000)) // up to 1.2 MB
	}
	return []string{"", "text", `{"a":"\n"}`, "\x00\xff"}[m.rand.IntN(4)]
}

func (m *model) inScope(key string) bool { return strings.HasPrefix(key, m.namespace+prefix) }

// put is safe to retry: an attempt that arrives late finds its value, and does nothing.
func (m *model) put(key string, v value, opts ...clientv3.OpOption) {
	if v.leased {
		opts = append(opts, clientv3.WithLease(m.lease))
	}
	m.retry(func(ctx context.Context) error {
		written := clientv3.Compare(clientv3.Value(key), "=", v.data)
		if len(v.data) > 1000 { // the request would be too large
			written = clientv3.Compare(clientv3.Version(key), ">", 0)
		}
		_, err := m.root.Txn(ctx).If(written).Else(clientv3.OpPut(key, v.data, opts...)).Commit()
		return err
	})
}

// populate replaces all keys with random ones, and their neighbors in and outside the tenant.
func (m *model) populate() {
	m.must(m.root.Delete(m.t.Context(), "", clientv3.WithPrefix()))
	m.keys = map[string]value{}
	for _, key := range []string{"/p", "/p0", "/p/a/1", "/blue//p", "/blue//p0", "/blue//p/a/1", "/blue0"} {
		m.keys[key] = value{data: "neighbor"}
	}
	for range 250 {
		m.keys[m.namespace+m.randomKey()] = value{m.randomValue(), m.rand.IntN(15) == 0}
	}
	var wg sync.WaitGroup
	for key, v := range m.keys {
		wg.Go(func() { m.put(key, v) })
	}
	wg.Wait()
}

// verify compares the cluster with the model.
func (m *model) verify() state {
	m.t.Helper()
	got := state{keys: map[string]value{}}
	m.retry(func(ctx context.Context) error {
		resp, err := m.root.Get(ctx, "", clientv3.WithPrefix())
		if err != nil {
			return err
		}
		got.revision = resp.Header.Revision
		for _, kv := range resp.Kvs {
			got.keys[string(kv.Key)] = value{string(kv.Value), kv.Lease != 0}
		}
		return nil
	})
	m.compare("the cluster", got.keys, m.keys)
	return got
}

func (m *model) compare(what string, got, want map[string]value) {
	m.t.Helper()
	for _, key := range slices.Concat(slices.Collect(maps.Keys(got)), slices.Collect(maps.Keys(want))) {
		g, has := got[key]
		w, should := want[key]
		if g != w || has != should {
			m.t.Fatalf("seed %d: %s has %q: %v, with %.30q; want %v, with %.30q", m.seed, what, key, has, g.data, should, w.data)
		}
	}
}

// deleteKey deletes a key. It puts an absent one first, so that the deletion is an event.
func (m *model) deleteKey(key, data string) {
	if _, exists := m.before.keys[key]; !exists {
		m.put(key, value{data: data})
	}
	m.retry(func(ctx context.Context) error {
		_, err := m.root.Delete(ctx, key)
		return err
	})
}

// leaseBriefly puts a key with a new lease, and revokes that.
func (m *model) leaseBriefly(key, data string) {
	var id clientv3.LeaseID
	m.retry(func(ctx context.Context) error {
		granted, err := m.root.Grant(ctx, 3600)
		if err == nil {
			id = granted.ID
		}
		return err
	})
	m.put(key, value{data: data}, clientv3.WithLease(id))
	m.retry(func(ctx context.Context) error {
		if _, err := m.root.Revoke(ctx, id); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
		return nil
	})
}

// startWriter puts, leases and deletes distinct keys until the returned function is called. That updates the model.
func (m *model) startWriter() (stop func()) {
	type action struct {
		value
		remove func(key, data string) // nil: the value is put, and stays
	}
	planned := map[string]action{}
	removals := []func(key, data string){nil, nil, nil, m.deleteKey, m.deleteKey, m.leaseBriefly}
	for range 40 {
		m.puts++
		v := value{fmt.Sprint("concurrent ", m.seed, " ", m.puts), m.rand.IntN(4) == 0}
		planned[m.namespace+m.randomKey()] = action{v, removals[m.rand.IntN(len(removals))]}
	}
	done := map[string]action{}
	stopping := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for key, a := range planned {
			if a.remove != nil {
				a.remove(key, a.data)
			} else {
				m.put(key, a.value)
			}
			done[key] = a
			select {
			case <-stopping:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	})
	return func() {
		close(stopping)
		wg.Wait()
		for key, a := range done {
			m.keys[key] = a.value
			if a.remove != nil {
				delete(m.keys, key)
			}
		}
	}
}

// announcement precedes the command that resumes a write, and the first of its changes.
const announcement = "resume it with:\n"

// run runs a command. It calls meanwhile at the first output of a read, and once a write has been announced.
func (m *model) run(args []string, meanwhile func(*os.Process)) (stdout string, code int) {
	cmd := pontoon(m.t, args...)
	cmd.Env = append(cmd.Env, "ETCDCTL_USER="+m.user+":pw")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	pipe, err := cmd.StdoutPipe()
	m.must(pipe, err)
	m.must(nil, cmd.Start())
	out := bufio.NewReader(pipe)
	_, _ = out.Peek(1)
	for writes := slices.Contains(args, "--yes"); writes && err == nil && !strings.Contains(stdout, announcement+"  pontoon"); {
		var line string
		line, err = out.ReadString('\n')
		stdout += line
	}
	meanwhile(cmd.Process)
	rest, _ := io.ReadAll(out)
	stdout += string(rest)
	_ = cmd.Wait()
	m.t.Logf("seed %d: pontoon %s\n%.2500s%s", m.seed, strings.Join(args, " "), stdout, &stderr)
	return stdout, cmd.ProcessState.ExitCode()
}

func (m *model) command(verb string, args ...string) []string {
	return slices.Concat([]string{"keys", verb, prefix, "--endpoints", strings.Join(m.endpoints, ",")}, m.flags, args)
}

// killed is the exit code of a process that a signal has ended.
const killed = -1

// runUnder runs a command beside the writer, and injects a fault. It resumes an interrupted write.
func (m *model) runUnder(f fault, args []string) (stdout string, code int) {
	m.t.Logf("seed %d: %s", m.seed, f)
	if f == writeQuota {
		m.admin("quota", "set", m.namespace+prefix, "--writes=300")
		defer m.admin("quota", "remove", m.namespace+prefix)
	}
	leader := m.leaderOf(m.namespace + m.randomKey())
	defer m.restartKilled()
	stopWriter := func() {}
	defer func() { stopWriter() }()
	stdout, code = m.run(args, func(command *os.Process) {
		stopWriter = m.startWriter()
		time.Sleep(time.Duration(m.rand.IntN(100)) * time.Millisecond) // varies where the fault strikes
		switch f {
		case interruption, hangup, kill:
			_ = command.Signal(signals[f]) // it may have finished
		case killedLeader:
			m.kill(leader)
		case compaction:
			m.put("/tick", value{data: fmt.Sprint(m.puts)})
			m.keys["/tick"] = value{data: fmt.Sprint(m.puts)}
			now, err := m.root.Get(m.t.Context(), "/tick")
			m.must(now, err)
			m.compacted = now.Header.Revision
			m.must(m.root.Compact(m.t.Context(), m.compacted))
		}
	})
	if _, resume, ok := strings.Cut(stdout, announcement); ok && (code == cli.ExitInterrupted || code == killed) {
		return m.run(cmdtest.Paste(m.t, resume)[0], func(*os.Process) {})
	}
	return stdout, code
}

// write runs load, rm or undo. The model must already have its effect.
func (m *model) write(f fault, conflicts bool, verb string, args ...string) {
	requested := maps.Clone(m.keys)
	stdout, code := m.runUnder(f, m.command(verb, append(args, "--yes", "--rate=800")...))
	for key, v := range m.scoped(requested) {
		if strings.Contains(stdout, strconv.Quote(strings.TrimPrefix(key, m.namespace))+" (revived)") {
			m.keys[key], conflicts = v, true
		}
	}
	killedAtExit := signals[f] != nil && code == killed
	if code != exitConflicts && (code != 0 || conflicts) && !killedAtExit {
		m.t.Fatalf("seed %d: %s exited with %d", m.seed, verb, code)
	}
}

// merge applies the rules of load and undo to the model, and reports whether there is a conflict.
func (m *model) merge(source map[string]value, overwrite bool) (conflicts bool) {
	for key, wanted := range source {
		live, exists := m.keys[key]
		switch {
		case !m.inScope(key), wanted.leased:
		case live.leased:
			conflicts = true
		case !exists, overwrite:
			m.keys[key] = wanted
		case live != wanted:
			conflicts = true
		}
	}
	return conflicts
}

func (m *model) load(f fault) {
	var file bytes.Buffer
	lines, source := keyfile.NewWriter(&file), map[string]value{}
	for range 400 {
		key, v := m.randomKey(), value{m.randomValue(), m.rand.IntN(15) == 0}
		if _, duplicate := source[m.namespace+key]; duplicate {
			continue
		}
		source[m.namespace+key] = v
		kv := &mvccpb.KeyValue{Key: []byte("/old" + key), Value: []byte(v.data)}
		if v.leased {
			kv.Lease = 7
		}
		m.must(nil, lines.Write(kv))
	}
	path := filepath.Join(m.t.TempDir(), "my keys.jsonl")
	m.must(nil, os.WriteFile(path, file.Bytes(), 0o600))
	overwrite := m.rand.IntN(3) > 0
	m.write(f, m.merge(source, overwrite), "load", path, "--rename-from=/old"+prefix, fmt.Sprint("--overwrite=", overwrite))
}

func (m *model) remove(f fault) {
	maps.DeleteFunc(m.keys, func(key string, _ value) bool { return m.inScope(key) })
	m.write(f, false, "rm")
}

// undo reverts the last step.
func (m *model) undo(f fault) {
	to := fmt.Sprint("--to=", m.previous.revision)
	if m.previous.revision < m.compacted {
		if _, code := m.runUnder(noFault, m.command("undo", to, "--yes")); code != 1 {
			m.t.Fatalf("seed %d: undo of a compacted revision exited with %d", m.seed, code)
		}
		return
	}
	overwrite, deletions := m.rand.IntN(2) == 0, m.rand.IntN(2) == 0
	maps.DeleteFunc(m.keys, func(key string, live value) bool {
		_, existed := m.previous.keys[key]
		return deletions && m.inScope(key) && !existed && !live.leased
	})
	m.write(f, m.merge(m.previous.keys, overwrite), "undo", to, fmt.Sprint("--overwrite=", overwrite), fmt.Sprint("--delete=", deletions))
}

func (m *model) scoped(keys map[string]value) map[string]value {
	keys = maps.Clone(keys)
	maps.DeleteFunc(keys, func(key string, _ value) bool { return !m.inScope(key) })
	return keys
}

func (m *model) dump(f fault) {
	stdout, code := m.runUnder(f, m.command("dump"))
	if code == killed {
		return
	}
	if code != 0 && (f == interruption || f == compaction) {
		if stdout != "" && !strings.HasSuffix("\n"+stdout, "\nINCOMPLETE: pontoon keys dump has failed\n") {
			m.t.Errorf("seed %d: the output of a failed dump looks complete", m.seed)
		}
		return
	}
	got := map[string]value{}
	for text := range strings.Lines(stdout) {
		var line struct {
			keyfile.JSONKey
			Value, Lease string
			ValueBase64  []byte
		}
		m.must(nil, json.Unmarshal([]byte(text), &line))
		got[m.namespace+string(line.Bytes())] = value{line.Value + string(line.ValueBase64), line.Lease != ""}
	}
	if code != 0 || len(got) != strings.Count(stdout, "\n") {
		m.t.Fatalf("seed %d: dump exited with %d, and has %d distinct keys", m.seed, code, len(got))
	}
	m.compare("the dump", got, m.scoped(m.before.keys))
}

// loadBesideNewTenant creates a tenant at some keys of a running load. Exactly one of the two must succeed.
func (m *model) loadBesideNewTenant() {
	name := fmt.Sprint("new", m.seed)
	dir := "/" + name + "/"
	var file bytes.Buffer
	for i := range 120 {
		fmt.Fprintf(&file, `{"key":"%s%d/%d","value":"v"}`+"\n", dir, i/40, i)
	}
	path := filepath.Join(m.t.TempDir(), "keys.jsonl")
	m.must(nil, os.WriteFile(path, file.Bytes(), 0o600))
	create := &pontoonpb.TenantCreateRequest{Name: name, Password: "pw", Prefix: fmt.Appendf(nil, "%s%d/", dir, m.rand.IntN(3))}
	var createErr error
	m.caller = caller{user: "root"}
	_, code := m.run([]string{"keys", "load", dir, path, "--yes", "--rate=200", "--endpoints", m.endpoints[0]}, func(*os.Process) {
		_, createErr = pontoonpb.NewTenantsClient(m.root.ActiveConnection()).TenantCreate(m.t.Context(), create)
	})
	loaded, err := m.root.Get(m.t.Context(), string(create.Prefix), clientv3.WithPrefix(), clientv3.WithCountOnly())
	m.must(loaded, err)
	tenantWon := createErr == nil && code == 1 && loaded.Count == 0
	loadWon := createErr != nil && code == 0 && loaded.Count == 40
	if !tenantWon && !loadWon {
		m.t.Fatalf("seed %d: load exited with %d, and wrote %d keys of a tenant whose creation returned %v", m.seed, code, loaded.Count, createErr)
	}
}

// measure checks du and ls, while the writer runs.
func (m *model) measure() {
	m.previous, m.before = m.before, m.verify()
	type sum struct{ Keys, Bytes int }
	want := map[string]sum{}
	for key, v := range m.scoped(m.before.keys) {
		key = strings.TrimPrefix(key, m.namespace)
		for _, dir := range []string{prefix, key[:len(prefix+"a/")]} {
			want[dir] = sum{want[dir].Keys + 1, want[dir].Bytes + len(key) + len(v.data)}
		}
	}
	stopWriter := m.startWriter()
	usage, _ := m.run(m.command("du", "-o", "json", fmt.Sprint("--revision=", m.before.revision)), func(*os.Process) {})
	list, _ := m.run(m.command("ls"), func(*os.Process) {})
	stopWriter()
	m.verify()

	type row struct {
		Prefix string
		sum
	}
	var report struct {
		Total       row
		Directories []row
	}
	m.must(nil, json.Unmarshal([]byte(usage), &report))
	got := map[string]sum{}
	for _, dir := range report.Directories {
		got[dir.Prefix] = dir.sum
		if !strings.Contains(list, "\n"+dir.Prefix+" ") {
			m.t.Errorf("seed %d: ls lacks %s", m.seed, dir.Prefix)
		}
	}
	if report.Total.Keys > 0 {
		got[prefix] = report.Total.sum
	}
	if !maps.Equal(got, want) {
		m.t.Errorf("seed %d: du has %v, want %v", m.seed, got, want)
	}
}
