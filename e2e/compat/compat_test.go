package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

var etcdctl = flag.String("compat.etcdctl", "", "path of etcdctl; without it, only the archives' presence is checked")

// initialCluster is recorded in the data, so these ports have to be free.
const initialCluster = "n0=http://127.0.0.1:23800,n1=http://127.0.0.1:23801,n2=http://127.0.0.1:23802"

// releaseFlags has the additional flags with which a release wrote its archives.
var releaseFlags = map[string][]string{
	checkout.Release4:  {"--feature-gates=LeaseCheckpoint=true"},
	checkout.Release5:  {"--feature-gates=LeaseCheckpoint=true"},
	checkout.Release6:  {"--feature-gates=LeaseCheckpoint=true"},
	checkout.Release7:  {"--feature-gates=LeaseCheckpoint=true"},
	checkout.Release8:  {"--feature-gates=LeaseCheckpoint=true"},
	checkout.Release9:  {"--feature-gates=LeaseCheckpoint=true"},
	checkout.Release10: {"--feature-gates=LeaseCheckpoint=true"},
}

// restoreFlags has the additional flags of the nodes that restore a release's backups. They have to satisfy the rules
// without fallback.
var restoreFlags = map[string][]string{checkout.Release10: {"--node-labels", "disk=ssd"}}

// backupRevisions has the revision of the last backup, for the archives that have later writes.
var backupRevisions = map[string]string{checkout.Release4: "33", checkout.Release5: "200000000096"}

// TestReleasedData starts the current code on each archive, and compares what etcdctl reads with what it read from
// the release. A killed cluster first has to serve without one of its nodes.
func TestReleasedData(t *testing.T) {
	var bin string
	if *etcdctl != "" {
		var err error
		bin, err = proc.Build(t.TempDir())
		must(t, err)
	}
	for i, release := range checkout.Releases() {
		since := func(first string) bool { return i >= slices.Index(checkout.Releases(), first) }
		for _, stop := range []string{"clean", "killed"} {
			t.Run(release+"/"+stop, func(t *testing.T) {
				archive := filepath.Join("testdata", release, stop+".tar.xz")
				_, err := os.Stat(archive)
				must(t, err)
				if bin == "" {
					t.Skip("needs -compat.etcdctl")
				}
				c := newCluster(t, bin, archive, releaseFlags[release])
				if stop == "killed" {
					c.startWithoutFirst()
				} else {
					must(t, c.Start(c.ctx))
				}
				if since(checkout.Release6) && stop == "killed" {
					c.checkInFlightTxns()
				}
				c.compareData("now.json", "past.json", "lease.json")
				c.run(*etcdctl, "put", "after/upgrade", "1")
				c.run(*etcdctl, "role", "add", "after-upgrade") // the first release lacks this feature of the baseline
				if stop == "killed" {
					c.checkFirstJoins()
				}
				if release == checkout.Release1 {
					return // it had no users, quotas or backups
				}
				c.checkPermissionsAndQuota()
				if since(checkout.Release4) {
					c.checkRules(since(checkout.Release10))
					c.checkLeases()
				}
				if since(checkout.Release7) {
					c.checkTenants()
					c.checkTenantHistories()
					c.checkFencingTokens()
					c.checkMembers()
				}
				if since(checkout.Release8) {
					c.checkDeletedTenant()
					c.checkStepRecord()
				}
				if since(checkout.Release10) {
					c.checkRetired()
					c.checkOperator()
				}
				backedUp := c.read("now.json")
				if revision := backupRevisions[release]; revision != "" && stop == "clean" {
					backedUp = c.run(*etcdctl, "get", "", "--from-key", "--rev", revision, "-w", "json")
				}
				if since(checkout.Release5) {
					c.checkCounts("now.json")
					c.checkCounts("past.json", "--rev", string(bytes.TrimSpace(c.read("past.rev"))))
					c.checkQuotaUsage()
					c.checkAdoption()
					c.checkCompaction()
				}
				if since(checkout.Release6) {
					c.checkNamespaces()
					c.checkLeaseOwners()
					c.checkRejected(c.user, "has moved to another cluster", "put", "left/b", "1")
				}
				if stop == "clean" {
					c.run(bin, "backup", "verify", filepath.Join(c.dir, "backup"))
					if since(checkout.Release7) {
						c.run(bin, "backup", "restore", filepath.Join(c.dir, "backup"), "--tenant", "gold", "--output", filepath.Join(c.dir, "gold.db"))
					}
					c.restoreBackup(backedUp, restoreFlags[release])
					if since(checkout.Release6) {
						c.checkNamespaces()
					}
				}
			})
		}
		if bin != "" && since(checkout.Release6) {
			t.Run(release+"/old disk", func(t *testing.T) { checkOldDiskIsRefused(t, bin, release) })
		}
	}
}

// cluster runs on an unpacked archive.
type cluster struct {
	*proc.Cluster
	t    *testing.T
	ctx  context.Context
	bin  string
	dir  string
	user string // name:password, or empty

	asked []*proc.Node // the nodes that commands connect to, if not all
}

// newCluster unpacks an archive, and does not start its nodes.
func newCluster(t *testing.T, bin, archive string, flags []string) *cluster {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	c := &cluster{t: t, ctx: ctx, bin: bin, dir: t.TempDir()}
	c.unpack(archive)
	if user, err := os.ReadFile(filepath.Join(c.dir, "user")); err == nil {
		c.user = strings.TrimSpace(string(user))
	}
	members := strings.Split(initialCluster, ",")
	var err error
	c.Cluster, err = proc.NewCluster(bin, t.TempDir(), len(members), "--initial-splits", "k/3,m")
	must(t, err)
	for i, member := range members {
		name, peer, _ := strings.Cut(member, "=")
		c.Nodes[i].AddFlags("--name", name, "--data-dir", filepath.Join(c.dir, name),
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--initial-cluster", initialCluster, "--initial-cluster-token", "etcd-cluster")
		c.Nodes[i].AddFlags(flags...)
	}
	t.Cleanup(func() {
		c.Stop()
		if t.Failed() {
			for _, n := range c.Nodes {
				t.Logf("%s:\n%s", n.Name, n.LogTail(10))
			}
		}
	})
	return c
}

// unpack extracts the named members of an archive, or all of them.
func (c *cluster) unpack(archive string, members ...string) {
	if out, err := exec.Command("tar", append([]string{"-C", c.dir, "-xJf", archive}, members...)...).CombinedOutput(); err != nil {
		c.t.Fatalf("failed to unpack %s: %v\n%s", archive, err, out)
	}
}

// contents is the part of etcdctl's JSON that does not change with time: keys and their count, or a lease and its keys.
type contents struct {
	Kvs []struct {
		Key, Value     []byte
		CreateRevision int64 `json:"create_revision"`
		ModRevision    int64 `json:"mod_revision"`
		Version, Lease int64
	}
	Count, ID int64
	Keys      [][]byte
}

// restoreBackup stops the cluster, and compares the release's data with a cluster that is restored from its backups.
// There are more nodes than replicas, so each restores a part.
func (c *cluster) restoreBackup(backedUp []byte, flags []string) {
	must(c.t, os.WriteFile(filepath.Join(c.dir, "now.json"), backedUp, 0o600))
	c.Stop()
	var err error
	c.Cluster, err = proc.NewCluster(c.bin, c.t.TempDir(), 4, "--initial-splits", "k/3,m", "--replicas", "3",
		"--import", filepath.Join(c.dir, "backup"))
	must(c.t, err)
	for _, n := range c.Nodes {
		n.AddFlags(flags...)
	}
	c.t.Cleanup(c.Stop)
	must(c.t, c.Start(c.ctx))
	c.compareData("now.json", "lease.json")
}

func (c *cluster) compareData(files ...string) {
	lease := strconv.FormatInt(c.parse(c.read("lease.json")).ID, 16)
	commands := map[string][]string{
		"now.json":   {"get", "", "--from-key"},
		"past.json":  {"get", "", "--from-key", "--rev", string(bytes.TrimSpace(c.read("past.rev")))},
		"lease.json": {"lease", "timetolive", lease, "--keys"},
	}
	for _, file := range files {
		got, want := c.run(*etcdctl, append(commands[file], "-w", "json")...), c.read(file)
		if !reflect.DeepEqual(c.parse(got), c.parse(want)) {
			c.t.Errorf("%s differs:\n got %.2000s\nwant %.2000s", file, got, want)
		}
	}
}

func (c *cluster) checkPermissionsAndQuota() {
	if out := c.run(c.bin, "quota", "list"); !bytes.Contains(out, []byte("q/")) {
		c.t.Errorf("the quota of q/ is missing:\n%s", out)
	}
	const reader = "reader:example"
	if _, err := c.runAs(reader, *etcdctl, "get", "k/1"); err != nil {
		c.t.Error(err)
	}
	c.checkRejected(reader, "permission denied", "get", "big")
}

// checkRejected runs an etcdctl command that has to fail for the given reason.
func (c *cluster) checkRejected(user, reason string, args ...string) {
	c.t.Helper()
	if _, err := c.runAs(user, *etcdctl, args...); err == nil || !strings.Contains(err.Error(), reason) {
		c.t.Errorf("etcdctl %s: got %v, want %q", strings.Join(args, " "), err, reason)
	}
}

// checkOperator checks that the operator role still allows a change of placement, and no read.
func (c *cluster) checkOperator() {
	const operator = "mover:example"
	if _, err := c.runAs(operator, c.bin, "range", "split", "k/2", "--dry-run"); err != nil {
		c.t.Error(err)
	}
	c.checkRejected(operator, "permission denied", "get", "k/1")
}

// checkRules lists the rules as a viewer. Their eligible nodes depend on the labels. If the release had no choice of
// fallback, every rule that requires or forbids labels has to fall back.
func (c *cluster) checkRules(choosesFallback bool) {
	var got, want struct {
		Rules []struct {
			Prefix                   string
			Replicas                 int
			Require, Forbid, Leaders []string
			Fallback                 bool
			Status                   struct{ Nodes []string }
		}
	}
	out, err := c.runAs("oncall:example", c.bin, "rule", "list", "-o", "json")
	must(c.t, err)
	must(c.t, json.Unmarshal(out, &got))
	must(c.t, json.Unmarshal(c.read("rules.json"), &want))
	if !choosesFallback {
		for i, rule := range want.Rules {
			want.Rules[i].Fallback = len(rule.Require) > 0 || len(rule.Forbid) > 0
		}
	}
	if len(want.Rules) == 0 || !reflect.DeepEqual(got, want) {
		c.t.Errorf("the rules differ:\n got %+v\nwant %+v", got, want)
	}
}

// checkLeases checks the leases of all lease ranges, and that a TTL resumes from its checkpoint.
func (c *cluster) checkLeases() {
	list := slices.Sorted(strings.Lines(string(c.run(*etcdctl, "lease", "list"))))
	if got, want := strings.Join(list, ""), string(c.read("leases.txt")); got != want {
		c.t.Errorf("the leases differ:\n got %s\nwant %s", got, want)
	}
	var lease struct {
		TTL     int64
		Granted int64 `json:"granted-ttl"`
	}
	id := strconv.FormatInt(c.parse(c.read("lease.json")).ID, 16)
	must(c.t, json.Unmarshal(c.run(*etcdctl, "lease", "timetolive", id, "-w", "json"), &lease))
	const checkpointed = 280 // seconds: the release wrote its checkpoint about five minutes after the grant
	if lease.Granted-lease.TTL < checkpointed {
		c.t.Errorf("the checkpoint is lost: %d of %d s remain", lease.TTL, lease.Granted)
	}
}

// checkAdoption checks that the adoption is still finished, and that its prefix accepts writes.
func (c *cluster) checkAdoption() {
	var got, want struct {
		Adoptions []struct {
			Name, Prefix, As, Phase string
			IdenticalAt             int64
		}
	}
	must(c.t, json.Unmarshal(c.run(c.bin, "adopt", "status", "-o", "json"), &got))
	must(c.t, json.Unmarshal(c.read("adoptions.json"), &want))
	if len(want.Adoptions) == 0 || !reflect.DeepEqual(got, want) {
		c.t.Errorf("the adoptions differ:\n got %+v\nwant %+v", got, want)
	}
	c.run(*etcdctl, "put", "blue/new", "1")
	c.run(*etcdctl, "del", "blue/new")
}

func (c *cluster) parse(text []byte) (out contents) {
	c.t.Helper()
	must(c.t, json.Unmarshal(text, &out))
	if len(out.Kvs)+len(out.Keys) == 0 {
		c.t.Fatalf("no keys in %s", text)
	}
	return out
}

func (c *cluster) read(file string) []byte {
	c.t.Helper()
	text, err := os.ReadFile(filepath.Join(c.dir, file))
	must(c.t, err)
	return text
}

// run runs a client command that has to succeed, and returns its output.
func (c *cluster) run(program string, args ...string) []byte {
	c.t.Helper()
	out, err := c.runAs(c.user, program, args...)
	must(c.t, err)
	return out
}

// endpoints returns the client URLs that commands connect to.
func (c *cluster) endpoints() (urls []string) {
	if c.asked == nil {
		return c.Endpoints()
	}
	for _, n := range c.asked {
		urls = append(urls, n.Client)
	}
	return urls
}

func (c *cluster) command(user, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(c.ctx, program, args...)
	cmd.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+strings.Join(c.endpoints(), ","),
		"ETCDCTL_USER="+user, "ETCDCTL_DIAL_TIMEOUT=30s", "ETCDCTL_COMMAND_TIMEOUT=30s")
	return cmd
}

func (c *cluster) runAs(user, program string, args ...string) ([]byte, error) {
	cmd := c.command(user, program, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", cmd, err, &stderr)
	}
	return out, err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
