package migrate_test

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func settingsOf(t *testing.T, n *node.Node) map[string][]byte {
	t.Helper()
	list, err := n.Admin().Settings(t.Context(), &pontoonpb.SettingsRequest{})
	check(t, err)
	settings := map[string][]byte{}
	for _, s := range list.GetSettings() {
		settings[s.Name] = s.Value
	}
	return settings
}

// backUp requests a backup, and returns the status once that has ended.
func backUp(t *testing.T, n *node.Node, location string, r job.Request) job.Status {
	t.Helper()
	request := job.RequestSetting(location, &r)
	check(t, n.PutSetting(t.Context(), request.Name, request.Value))
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if all := job.Targets(settingsOf(t, n)); len(all) == 1 && all[0].Status.Request == r.ID {
			return all[0].Status
		}
	}
	t.Fatal("the backup does not end")
	return job.Status{}
}

// TestForcedClusterKeepsSettings forces a cluster from each of two members. The first has missed the last backup.
func TestForcedClusterKeepsSettings(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ms, location := machines(t, 3), t.TempDir()
	for _, m := range ms {
		history{stored: 5}.write(t, m, ms)
	}
	nodes := start(t, nil, ms...)
	schedule := job.ScheduleSetting(location, &job.Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour})
	kept := map[string]string{"quota/prefix//app/": `{"keys":10}`, "balance": `{"movesPerNode":7}`, "custom": "1"}
	for name, value := range kept {
		check(t, nodes[0].PutSetting(t.Context(), name, []byte(value)))
	}
	check(t, nodes[0].PutSetting(t.Context(), schedule.Name, schedule.Value))
	backUp(t, nodes[0], location, job.Request{ID: 1})
	stop(nodes[2])
	for end := time.Now().Add(time.Minute); ; { // the first attempts may meet an election
		_, err := nodes[0].KV().Put(t.Context(), &pb.PutRequest{Key: []byte("later")})
		if err == nil || time.Now().After(end) {
			check(t, err)
			break
		}
	}
	if st := backUp(t, nodes[0], location, job.Request{ID: 2}); st.RequestError != "" {
		t.Fatal(st.RequestError)
	}
	stop(nodes...)

	force := func(c *node.Config) { c.ForceNewCluster = true }
	behind := start(t, force, ms[2])[0]
	if st := backUp(t, behind, location, job.Request{ID: 3}); !strings.Contains(st.RequestError, "newer than the data") {
		t.Errorf("a member that has missed a backup supersedes it: %+v", st)
	}
	stop(behind)

	n := start(t, force, ms[0])[0]
	settings := settingsOf(t, n)
	for name, want := range kept {
		if string(settings[name]) != want {
			t.Errorf("the setting %s is %q, want %q", name, settings[name], want)
		}
	}
	if len(job.Scheduled(job.Targets(settings))) != 1 {
		t.Error("the schedule is gone")
	}
	// It is not "newer than the data", but the original's next backup is not due for an hour.
	if st := backUp(t, n, location, job.Request{ID: 4}); !strings.Contains(st.RequestError, "may still be running") {
		t.Errorf("the forced cluster does not let the original go first: %+v", st)
	}
	if st := backUp(t, n, location, job.Request{ID: 5, AcceptLoss: true}); st.RequestError != "" || st.Last.Base != 0 {
		t.Errorf("the first backup of the forced cluster should be full: %+v", st)
	}
}
