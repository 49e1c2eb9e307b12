package applications

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// vitessTests is the test binary of vitess.io/vitess/go/vt/topo/etcd2topo.
	vitessTests = "etcd2topo.test"
	// vitessSuite checks every operation of a topology server, each below a root of its own: /test-0, /test-1 and so on.
	vitessSuite = "TestEtcd2Topo"
	vitessRoots = 20
	// needsVtctld runs vtctldclient, which would take compiling most of Vitess.
	needsVtctld = "TestEtcd2TopoGetTabletsPartialResults"
	// vitessPorts is the number of ports that the tests use from VTPORTSTART on: a client and a peer port, without and with TLS.
	vitessPorts = 4
)

// vitessSplits separates a keyspace's record from its locks and its shards, so that listing its directory, as TryLock
// does, crosses ranges.
func vitessSplits() []string {
	splits := []string{"/test-closed/test_cell/", "/vitess/"}
	for i := range vitessRoots {
		for _, path := range []string{
			"global/cells/", "global/elections/", "global/keyspaces/",
			"global/keyspaces/test_keyspace/locks/", "global/keyspaces/test_keyspace/shards/", "test/",
		} {
			splits = append(splits, fmt.Sprintf("/test-%d/%s", i, path))
		}
	}
	slices.Sort(splits)
	return splits
}

// TestVitess runs the tests of Vitess's etcd backend. They start the program "etcd", which here is a node with many ranges.
func TestVitess(t *testing.T) {
	out, err := newStore(t, 1).command(t.Context(), vitessTests, "-test.list=^Test").Output()
	must(t, err)
	names := strings.Fields(string(out))
	if !slices.Contains(names, vitessSuite) {
		t.Fatalf("%s has no %s, only %v", vitessTests, vitessSuite, names)
	}
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			if name == needsVtctld {
				t.Skip("needs vtctldclient")
			}
			v := newVitess(t)
			v.pass(name)
			if name == vitessSuite {
				v.checkLayout()
			}
		})
	}
}

// vitess is the environment of one of Vitess's tests. The store's own node is not started.
type vitess struct {
	*store
	etcd      string // the script that starts a node
	firstPort int
}

func newVitess(t *testing.T) *vitess {
	v := &vitess{store: newStore(t, 1), firstPort: consecutivePorts(t, vitessPorts)}
	// The last --data-dir counts. Vitess deletes its own before checkLayout could read it.
	v.etcd = v.write("etcd", fmt.Sprintf("#!/bin/sh\nexec '%s' \"$@\" --data-dir='%s' --initial-splits='%s' 2>> '%s'\n",
		v.pontoon, filepath.Join(v.dir, "data"), strings.Join(vitessSplits(), ","), filepath.Join(v.dir, "node.log")))
	must(t, os.Chmod(v.etcd, 0o700))
	return v
}

// pass runs one of Vitess's tests, and requires that it has run and passed.
func (v *vitess) pass(name string) {
	cmd := v.command(v.t.Context(), vitessTests, "-test.v", "-test.timeout=5m", "-test.run=^"+name+"$")
	cmd.Env = append(cmd.Env, "PATH="+v.dir+":"+os.Getenv("PATH"), fmt.Sprint("VTPORTSTART=", v.firstPort))
	cmd.WaitDelay = time.Second // a test that fails early leaves its node running, with the output pipe
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+name+" ")) {
		v.t.Fatalf("%s has not passed: %v\n%s", name, err, out)
	}
	if _, err := os.Stat(filepath.Join(v.dir, "data")); err != nil {
		v.t.Fatalf("%s has not started Pontoon: %v", name, err)
	}
}

// checkLayout restarts the suite's node, and checks that its ranges divide the keys that Vitess wrote.
func (v *vitess) checkLayout() {
	endpoint := fmt.Sprint("http://localhost:", v.firstPort)
	peer := fmt.Sprint("http://localhost:", v.firstPort+1)
	v.run("restarted", v.daemon(v.etcd, "--name=vitess_unit_test", "--initial-cluster=vitess_unit_test="+peer,
		"--listen-client-urls="+endpoint, "--advertise-client-urls="+endpoint,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer))
	v.await("the node to restart", time.Minute, api(endpoint).serves("/health"))

	out, err := v.command(v.t.Context(), v.pontoon, "range", "list", "--user", "-o", "json", "--endpoints", endpoint).Output()
	must(v.t, err)
	var list struct{ Ranges []struct{ FromKey []byte } }
	must(v.t, json.Unmarshal(out, &list))
	rangeOf := func(key string) (index int) {
		for i, r := range list.Ranges {
			if string(r.FromKey) <= key {
				index = i
			}
		}
		return index
	}

	written := map[int]bool{}
	locksApart := 0
	for _, kv := range v.history(endpoint) {
		key := string(kv.Key)
		written[rangeOf(key)] = true
		directory, _, isLock := strings.Cut(key, "/locks/")
		if isLock && rangeOf(key) != rangeOf(directory+"/") {
			locksApart++
		}
	}
	v.t.Logf("Vitess wrote to %d of %d ranges, and %d locks were not in the first range of their directory",
		len(written), len(list.Ranges), locksApart)
	if len(written) < 2*vitessRoots || locksApart == 0 {
		v.t.Error("the ranges are not split where Vitess writes: update vitessSplits")
	}
}

// history returns every version of every key, also of those that were deleted.
func (v *vitess) history(endpoint string) (kvs []*mvccpb.KeyValue) {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	must(v.t, err)
	defer func() { _ = client.Close() }()
	ctx, cancel := context.WithTimeout(v.t.Context(), time.Minute)
	defer cancel()
	const marker = "end of the history"
	_, err = client.Put(ctx, marker, "")
	must(v.t, err)
	for resp := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1)) {
		must(v.t, resp.Err())
		for _, ev := range resp.Events {
			if string(ev.Kv.Key) == marker {
				return kvs
			}
			kvs = append(kvs, ev.Kv)
		}
	}
	v.t.Fatalf("the history ends after %d events: %v", len(kvs), ctx.Err())
	return nil
}

// consecutivePorts returns the first of n free ports.
func consecutivePorts(t *testing.T, n int) int {
	for range 100 {
		if first, err := probePorts(n); err == nil {
			return first
		}
	}
	t.Fatalf("failed to find %d consecutive free ports", n)
	return 0
}

// probePorts listens on any port and the next n-1, and closes them again.
func probePorts(n int) (first int, _ error) {
	for i := range n {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", first+i))
		if err != nil {
			return 0, err
		}
		defer func() { _ = l.Close() }()
		if i == 0 {
			first = l.Addr().(*net.TCPAddr).Port
		}
	}
	return first, nil
}
