package servercmd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/storage"
)

// parse passes a command line, an environment and an optional file through everything that the server does
// before it opens a port.
func parse(t *testing.T, args []string, environ ...string) (*serverOptions, []string, error) {
	t.Helper()
	o := newServerOptions()
	args = slices.DeleteFunc(EtcdArgs(args), func(a string) bool { return a == "server" })
	// Like the program, which parses cobra's flag set instead of ours.
	if err := o.command().ParseFlags(args); err != nil {
		return nil, nil, err
	}
	return o.resolve(environ)
}

func mustParse(t *testing.T, args []string, environ ...string) (*serverOptions, []string) {
	t.Helper()
	o, warnings, err := parse(t, args, environ...)
	if err != nil {
		t.Fatalf("%v: %v", args, err)
	}
	return o, warnings
}

// TestEveryEtcdFlagIsKnown uses the list of flags in the help of etcd 3.7.3.
func TestEveryEtcdFlagIsKnown(t *testing.T) {
	raw, err := os.ReadFile("testdata/etcd-3.7.3-flags.txt")
	if err != nil {
		t.Fatal(err)
	}
	o := newServerOptions()
	for name := range strings.FieldsSeq(string(raw)) {
		if o.flags.Lookup(name) == nil {
			t.Errorf("--%s is unknown", name)
		}
	}
	for _, f := range inertFlags {
		if f.why == "" {
			t.Errorf("--%s does nothing, and nothing says why", f.name)
		}
	}
}

// TestDefaultsOfEtcdFlags: a command line that spells out the defaults of etcd's flags is accepted. Manifests
// often do that.
func TestDefaultsOfEtcdFlags(t *testing.T) {
	var args []string
	for line := range strings.Lines(golden.Read(t, "etcd-flags.txt")) {
		args = append(args, "--"+strings.TrimSuffix(line, "\n"))
	}
	if o, _ := mustParse(t, args); o.cfg.Name != "default" || len(args) < 90 {
		t.Errorf("%d flags make the node %q", len(args), o.cfg.Name)
	}
}

// TestKubeadmManifest uses the flags that kubeadm gives to etcd 3.5. Some of them are no longer in the list
// of 3.7.
func TestKubeadmManifest(t *testing.T) {
	if _, w := mustParse(t, []string{"--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"}); len(w) != 0 {
		t.Errorf("warnings: %q", w)
	}
}

func TestMaxLearners(t *testing.T) {
	for _, arg := range []string{"--max-learners=3", "--experimental-max-learners=3"} {
		if o, w := mustParse(t, []string{arg}); o.cfg.MaxLearners != 3 || len(w) != 0 {
			t.Errorf("%s: %d learners, warnings %q", arg, o.cfg.MaxLearners, w)
		}
	}
}

func TestGatewayCanBeSwitchedOff(t *testing.T) {
	for arg, want := range map[string]bool{"--name=n": true, "--enable-grpc-gateway=false": false} {
		if o, w := mustParse(t, []string{arg}); o.cfg.Gateway != want || len(w) != 0 {
			t.Errorf("%s: JSON is served: %v, warnings %q", arg, o.cfg.Gateway, w)
		}
	}
}

func TestInertFlagsWarnOrRefuse(t *testing.T) {
	_, w := mustParse(t, []string{"--snapshot-count=5000", "--pre-vote", "--strict-reconfig-check=false"})
	if len(w) != 2 || !strings.Contains(w[0]+w[1], "--snapshot-count has no effect") || !strings.Contains(w[0]+w[1], "--strict-reconfig-check") {
		t.Errorf("warnings: %q", w)
	}
	for _, args := range [][]string{{"--discovery=https://example.com"}, {"--discovery-token=abc"}} {
		if _, _, err := parse(t, args); err == nil || !strings.Contains(err.Error(), args[0][:10]) {
			t.Errorf("%v: %v", args, err)
		}
	}
}

func TestFlagsWinOverEnvironment(t *testing.T) {
	o, w := mustParse(t, []string{"--name=flag"}, "ETCD_NAME=etcd", "ETCD_DATA_DIR=/e", "PONTOON_DATA_DIR=/p", "ETCD_ELECTION_TIMEOUT=2000", "ETCD_NO_SUCH=1", "HOME=/")
	if o.cfg.Name != "flag" || o.cfg.DataDir != "/p" || o.cfg.ElectionTimeout != 2*time.Second {
		t.Errorf("name %q, data dir %q, election %v", o.cfg.Name, o.cfg.DataDir, o.cfg.ElectionTimeout)
	}
	all := strings.Join(w, "\n")
	if len(w) != 2 || !strings.Contains(all, "ETCD_NAME: ignored") || !strings.Contains(all, "ETCD_NO_SUCH") {
		t.Errorf("warnings: %q", w)
	}
	if _, _, err := parse(t, nil, "ETCD_MAX_TXN_OPS=many"); err == nil || !strings.Contains(err.Error(), "ETCD_MAX_TXN_OPS") {
		t.Errorf("bad environment value: %v", err)
	}
}

// TestSameFlagsForAll: a command line with both --initial-cluster and --join suits listed nodes and others.
func TestSameFlagsForAll(t *testing.T) {
	for name, joins := range map[string]bool{"n1": false, "n4": true} {
		o, w := mustParse(t, []string{
			"--name", name, "--initial-cluster=n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380",
			"--initial-advertise-peer-urls=http://10.0.0.1:2380", "--join=http://10.0.0.2:2380",
			"--data-dir", t.TempDir(), "--node-labels=zone=,rack=7", // the zone is unknown
		})
		if o.cfg.Joins() != joins || !o.cfg.SameForAll() || len(w) != 0 || len(o.cfg.Labels) != 1 {
			t.Errorf("%s joins: %v, labels %v, warnings %q", name, o.cfg.Joins(), o.cfg.Labels, w)
		}
	}
}

const etcdFile = `
name: n1
data-dir: /data
initial-cluster: n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380
initial-advertise-peer-urls: https://10.0.0.1:2380
listen-peer-urls: https://0.0.0.0:2380
listen-client-urls: https://0.0.0.0:2379,http://127.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
heartbeat-interval: 50
election-timeout: 500
grpc-keepalive-interval: 7200000000000
quota-backend-bytes: 8589934592
snapshot-count: 10000
log-outputs: [stderr]
made-up: true
client-transport-security:
  cert-file: c.crt
  key-file: c.key
  client-cert-auth: true
  trusted-ca-file: ca.crt
peer-transport-security:
  cert-file: p.crt
  key-file: p.key
  allowed-cn: [node]
`

func TestConfigFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "etcd.yaml")
	if err := os.WriteFile(path, []byte(etcdFile), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, how := range []struct {
		args, env []string
		shadowed  string
	}{
		{args: []string{"--config-file", path, "--name=ignored", "--max-txn-ops=7"}, shadowed: "--max-txn-ops, --name"},
		{env: []string{"ETCD_CONFIG_FILE=" + path, "ETCD_NAME=ignored"}, shadowed: "ETCD_NAME"},
	} {
		o, w := mustParse(t, how.args, how.env...)
		c := &o.cfg
		switch {
		case c.Name != "n1", c.DataDir != "/data", len(c.InitialCluster) != 2, len(c.ListenClientURLs) != 2, c.MaxTxnOps != 128:
			t.Errorf("%+v", c)
		case c.HeartbeatInterval != 50*time.Millisecond, c.KeepAliveInterval != 2*time.Hour, c.QuotaBytes != 8<<30:
			t.Errorf("%v %v %d", c.HeartbeatInterval, c.KeepAliveInterval, c.QuotaBytes)
		case c.ClientTLS.CertFile != "c.crt", !c.ClientTLS.ClientCertAuth, c.PeerTLS.KeyFile != "p.key", len(c.PeerTLS.AllowedCNs) != 1:
			t.Errorf("%+v %+v", c.ClientTLS, c.PeerTLS)
		}
		all := strings.Join(w, "\n")
		if !strings.Contains(all, "made-up") || !strings.Contains(all, "--snapshot-count has no effect") ||
			!strings.Contains(all, how.shadowed+": ignored because --config-file") {
			t.Errorf("warnings: %q", w)
		}
	}
	for _, bad := range []string{"name: [", "heartbeat-interval: soon", "client-transport-security: yes", "name: {a: b}", "name: n1\n# Gr\xf6\xdfe\n"} {
		if err := os.WriteFile(path, []byte(bad), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, _, err := parse(t, []string{"--config-file=" + path}); err == nil || !strings.HasPrefix(err.Error(), "--config-file: ") {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestDefaultsFollowEtcd(t *testing.T) {
	o, w := mustParse(t, []string{"--name", "solo"})
	c := &o.cfg
	if c.DataDir != "solo.pontoon" || len(c.InitialCluster) != 1 || c.InitialCluster[0].Name != "solo" || len(w) != 0 {
		t.Errorf("%+v, %q", c, w)
	}
	if _, _, err := parse(t, []string{"--listen-client-urls=http://0.0.0.0:2379"}); err == nil || !strings.Contains(err.Error(), "--advertise-client-urls") {
		t.Errorf("listening without advertising: %v", err)
	}
	if _, _, err := parse(t, []string{"--cipher-suites=ROT13"}); err == nil || !strings.Contains(err.Error(), "--cipher-suites") {
		t.Errorf("%v", err)
	}
}

// TestStopWhileJoining: the node gets no answer at the address to join, and a signal comes meanwhile.
func TestStopWhileJoining(t *testing.T) {
	o := newServerOptions()
	if err := o.flags.Parse([]string{"--data-dir", t.TempDir(), "--join=127.0.0.1:1", "--log-level=error", "--engine-cache-bytes=1048576",
		"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1", "--listen-peer-urls=http://127.0.0.1:0"}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	began := time.Now()
	if err := runServer(ctx, o); err != nil || time.Since(began) > 10*time.Second {
		t.Errorf("stopped after %v: %v", time.Since(began), err)
	}
}

// TestStartAfterRemoval: a decommissioned node is started again, as a service manager does after a failure.
// It says why it ends, and the exit code is 0.
func TestStartAfterRemoval(t *testing.T) {
	c := node.Default()
	c.DataDir = t.TempDir()
	e, err := storage.Open(storage.Config{Dir: c.EngineDir(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(e.SetNodeValue("identity", []byte(`{"node": 1, "removed": true}`)), e.Close()); err != nil {
		t.Fatal(err)
	}
	var errs strings.Builder
	code := cli.Run(cli.NewRoot(Commands()...), []string{"server", "--data-dir", c.DataDir, "--log-level=error", "--engine-cache-bytes=1048576",
		"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1", "--listen-peer-urls=http://127.0.0.1:0"},
		strings.NewReader(""), &errs, &errs)
	if code != 0 || !strings.Contains(errs.String(), "was removed from the cluster") {
		t.Errorf("code %d: %s", code, errs.String())
	}
}

func TestParseSplits(t *testing.T) {
	keys, err := parseSplits("4")
	if err != nil || len(keys) != 3 || string(keys[1]) != "\x80\x00" {
		t.Errorf("%q, %v", keys, err)
	}
	if keys, err = parseSplits("100000"); err != nil || len(keys) != 99999 {
		t.Errorf("%d, %v", len(keys), err)
	}
	for i := 1; i < len(keys); i++ {
		if string(keys[i-1]) >= string(keys[i]) {
			t.Fatalf("key %d does not rise", i)
		}
	}
	keys, err = parseSplits(`a,b\x00,/registry/`)
	if err != nil || len(keys) != 3 || string(keys[1]) != "b\x00" {
		t.Errorf("%q, %v", keys, err)
	}
	if _, err = parseSplits(`\q`); err == nil {
		t.Error("bad escape accepted")
	}
}
