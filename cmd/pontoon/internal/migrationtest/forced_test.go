package migrate_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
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

func force(c *node.Config) { c.ForceNewCluster = true }

// refreshMembers makes nodes store the disk IDs of all members.
func refreshMembers(t *testing.T, nodes ...*node.Node) {
	t.Helper()
	for _, n := range nodes {
		_, err := n.Introduce(t.Context(), &pontoonpb.IntroduceRequest{Member: 1})
		check(t, err)
	}
}

// TestForceWhilePeersRun restarts a member with a flag that was left set, and starts a copy of its disk for a drill.
func TestForceWhilePeersRun(t *testing.T) {
	t.Parallel()
	ms, h := machines(t, 3), history{stored: 5}
	for _, m := range ms {
		h.write(t, m, ms)
	}
	nodes := start(t, nil, ms...)
	refreshMembers(t, nodes...)
	stop(nodes[0])
	wantRefusal := func(running string) {
		t.Helper()
		c := ms[0].config()
		force(&c)
		n, err := launch(t.Context(), c)
		stop(n)
		if err == nil || !strings.Contains(err.Error(), "are running ("+running+")") {
			t.Fatalf("got %v, want a refusal that names %s", err, running)
		}
		if old := migrate.LastReplaced(ms[0].Dir); old != "" {
			t.Fatalf("the data was moved to %s", old)
		}
	}
	wantRefusal("n2, n3")

	drill := machines(t, 1)[0]
	check(t, os.CopyFS(drill.Dir, os.DirFS(ms[0].Dir)))
	h.verify(t, drill, read(t, start(t, force, drill)[0]))

	stop(nodes[2])
	wantRefusal("n2") // which has no quorum without n1
	h.verify(t, ms[0], read(t, start(t, nil, ms[0])[0]))
}

// TestForceFlagLeftSet adds a member to a node that runs with the flag. Then both stop, and the node is the first to start.
func TestForceFlagLeftSet(t *testing.T) {
	t.Parallel()
	ms := machines(t, 2)
	h := history{stored: 5, restored: true}
	h.write(t, ms[0], ms[:1])
	stop(start(t, force, ms[0])...)
	first := start(t, force, ms[0])[0] // the flag is harmless while the node is alone
	join := func(c *node.Config) {
		c.InitialClusterState = node.ClusterExisting
		c.Join = ms[0].PeerURLs
	}
	second := start(t, join, ms[1])[0]
	refreshMembers(t, first, second)
	stop(first, second)

	c := ms[0].config()
	force(&c)
	n, err := launch(t.Context(), c)
	stop(n)
	if err == nil || !strings.Contains(err.Error(), "already set at the last start") {
		t.Fatalf("got %v, want a refusal", err)
	}
	if old := migrate.LastReplaced(ms[0].Dir); old != "" {
		t.Fatalf("the data was moved to %s", old)
	}

	// After a start without the flag, setting it is a new decision.
	stop(start(t, nil, ms...)...)
	h.verify(t, ms[0], read(t, start(t, force, ms[0])[0]))
	if migrate.LastReplaced(ms[0].Dir) == "" {
		t.Error("the node has not forced a new cluster")
	}
}

// TestPeerKnowsReplacedDisk restores the same snapshot again on a member that another node has joined since, and follows the
// error's remedy.
func TestPeerKnowsReplacedDisk(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ms, h := machines(t, 2), history{stored: 5, restored: true}
	h.write(t, ms[0], ms[:1])
	first := start(t, nil, ms[0])[0]
	join := func(c *node.Config) { c.InitialClusterState, c.Join = node.ClusterExisting, ms[0].PeerURLs }
	second := start(t, join, ms[1])[0]
	refreshMembers(t, first, second)
	stop(first, second)

	h.write(t, ms[0], ms[:1])
	replaced := start(t, nil, ms[0])[0]
	old := migrate.LastReplaced(ms[0].Dir)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		n, _ := launch(ctx, ms[1].config()) // it is ready only once the first member is back
		<-ctx.Done()
		stop(n)
	})
	select {
	case err := <-replaced.Err():
		if old == "" || !strings.Contains(err.Error(), old) {
			t.Errorf("the error does not name the previous data in %q: %v", old, err)
		}
	case <-ctx.Done():
		t.Fatal("the restored member keeps running")
	}
	stop(replaced)
	for _, dir := range []string{migrate.EngineDir, migrate.PlacementDir} {
		check(t, os.RemoveAll(filepath.Join(ms[0].Dir, dir)))
		check(t, os.Rename(filepath.Join(old, dir), filepath.Join(ms[0].Dir, dir)))
	}
	h.verify(t, ms[0], read(t, start(t, nil, ms[0])[0]))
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
	// It is not "newer than the data", but the original may be idle.
	if st := backUp(t, n, location, job.Request{ID: 4}); !strings.Contains(st.RequestError, "may still be running") {
		t.Errorf("the forced cluster does not leave the location to the original: %+v", st)
	}
	if st := backUp(t, n, location, job.Request{ID: 5, AcceptLoss: true}); st.RequestError != "" || st.Last.Base != 0 {
		t.Errorf("the first backup of the forced cluster should be full: %+v", st)
	}
}
