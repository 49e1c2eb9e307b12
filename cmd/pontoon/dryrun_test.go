package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// dryRuns are run in order, on three nodes whose ranges 3, 4 and 5 meet at f and m. DIR is a backup location.
var dryRuns = []struct {
	args string
	code int
	says string
}{
	{"range split g", 0, "will be split"},
	{`range split ""`, 1, "key is not provided"},
	{"range merge 3", 0, "will be merged"},
	{"range merge z", 1, "no right neighbour"},
	{"range merge 99", 1, "no range 99"},
	{"range move 3 --from n1 --to n2", 1, "already has a replica"},
	{"range move 3 --from n1 --to n9", 1, "not found"},
	{"range transfer-leader 3 --to n2", 0, "pinned"},
	{"range transfer-leader 3 --to n2 --pin 10000h", 1, "at most a year"},
	{"range presplit /p/ --ranges 4 --no-wait", 0, "stay split for 24h"},
	{"range presplit /p/ --ranges 4 --keep 10000h", 1, "at most a year"},
	{"range scatter /p/ --no-wait", 0, "spread evenly"},
	{`range scatter ""`, 2, "invalid prefix"},
	{"range recover", 0, "nothing to recover"},
	{"rule set m --replicas 3", 0, "3 replicas"},
	{"range merge g0", 1, "placement rule"},
	{"rule remove m", 0, "will be removed"},
	{"rule remove m", 1, "no rule"},
	{"quota set /q/ --bytes 10Gi --keys 010", 0, "limited to 10.0 GiB, 10 keys"},
	{"quota set /q/ --keys -1", 2, "quota set --help"},
	{"quota set --for-user nobody --leases 5", 0, "limited to 5 leases"},
	{"quota set /q/ --leases 5", 2, "only to a user"},
	{"tenant leases revoke --for-user nobody", 0, "has no leases"},
	{"tenant leases revoke", 2, "specify either"},
	{"quota remove /q/", 0, "quota for"},
	{"quota remove /q/", 1, "has no quota"},
	{"keys load /k/ DIR/missing", 1, "no such file"},
	{"keys rm /k/", 0, "Nothing to change"},
	{"keys undo /k/ --to 1000000", 1, "only at revision"},
	{"backup schedule DIR-scheduled --every 1h", 0, "every 1h"},
	{"backup schedule DIR-scheduled --off", 0, "Existing backups are kept"},
	{"backup schedule DIR-scheduled --off", 1, "no schedule"},
	{"tenant create blue", 1, "etcdctl user add root"},
	{"tenant set blue --keys 5", 1, "not found"},
	{"tenant delete blue", 0, "does not exist"},
	{"tenant forget blue", 1, "not a retired name"},
	{"tenant namespace set nobody /n/", 1, "user name not found"},
	{"tenant namespace remove nobody", 1, "user name not found"},
	{"node log n1 error", 0, "error"},
	{"node log n1 loud", 1, "invalid log level"},
	{"node log n1 debug --for 25h", 1, "at most 24h"},
	{"job cancel 1", 0, "pin-leader"},
	{"job cancel 1", 1, "not found"},
	{"node label n1 zone=a", 0, "will be zone=a"},
	{"node label n1 pontoon.learner=true", 1, "reserved"},
	{"node label n1 a,b=c", 1, "invalid label"},
	{"node drain n9", 1, "not found"},
	{"node undrain n9", 1, "not found"},
	{"node decommission n1 n2 n3", 1, "no other live node"},
	{"node decommission n2 n3 --lost", 1, "still live"},
	{"balance settings spreadBy=zone,zonee", 0, `no node has the label "zonee"`},
	{"balance settings replicas=99", 2, "out of range"},
	{"balance pause nothing", 2, "nothing"},
	{"balance resume nothing", 2, "nothing"},
	{"cluster settings balance=1", 2, "pontoon balance settings"},
	{"cluster settings rule/x={}", 1, "its prefix is"},
	{"cluster settings rules=1", 1, "invalid batch"},
	{"cluster retention 1h", 0, "default -> 1h"},
	{"cluster retention --revisions -1", 2, "invalid retention"},
	{"cluster finish-upgrade", 0, "Nothing to finalize"},
	{"backup restore DIR --output DIR/missing/file", 1, "not a directory"},
	{"backup prune DIR/missing --keep 1d", 1, "missing"},
	{"adopt start a --from-snapshot DIR/missing", 1, "no such file"},
	{"adopt start a --prefix /a/ --exclude /b/", 2, "invalid --exclude"},
	{"adopt cut a --force --stop-source", 2, "only one of"},
	{"adopt abort a", 1, "not found"},
	{"adopt forget a", 1, "not found"},
	{"balance pause decommission", 0, "decommission"},
	{"node decommission n2 n3 --no-wait", 0, "This cannot finish while"},
}

// TestDryRun: with and without --dry-run, a command ends with the same exit code and for the same reason.
func TestDryRun(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel() // it mostly waits
	d := startDev(t, "--nodes=3", "--splits=f,m")
	defer d.Stop(t)
	r, dir := &backupRun{t, d.Client(t)}, filepath.Join(t.TempDir(), "backups")
	for _, tc := range dryRuns {
		args := strings.Fields(strings.ReplaceAll(tc.args, "DIR", dir))
		out := r.does(tc.code, append(args, "--dry-run")...)
		if !strings.Contains(out, tc.says) {
			t.Errorf("pontoon %s --dry-run does not say %q:\n%s", tc.args, tc.says, out)
		}
		if tc.code == 0 && strings.Count(out, "Cluster: ") != 1 {
			t.Errorf("pontoon %s --dry-run does not name the cluster once:\n%s", tc.args, out)
		}
		if out := r.does(tc.code, append(args, "--yes")...); !strings.Contains(out, tc.says) {
			t.Errorf("pontoon %s does not say %q:\n%s", tc.args, tc.says, out)
		}
	}
	r.says(`decommission +- +n2 .*\n.*decommission +- +n3 `, 0, "job", "list", "--endpoints="+r.cli.Endpoints()[0])
	r.says(`(?s)"pins".*"keep-split".*"decommissions".*"n2"`, 0, "job", "list", "-o", "json", "--endpoints="+r.cli.Endpoints()[0])
}

// TestDryRunsAreComplete: TestDryRun has a case for every command with --dry-run.
func TestDryRunsAreComplete(t *testing.T) {
	root := newRootCommand()
	for _, c := range leafCommands(root) {
		tested := false
		for _, tc := range dryRuns {
			found, _, err := root.Find(strings.Fields(tc.args))
			tested = tested || err == nil && found == c
		}
		if c.Flags().Lookup("dry-run") != nil && !tested {
			t.Errorf("%s has no case in dryRuns", c.CommandPath())
		}
	}
}
