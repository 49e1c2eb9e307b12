package salvage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// cluster runs nodes on one disk in memory, each in its own directory.
type cluster struct {
	disk  *vfs.MemFS
	net   *simnet.Network
	nodes []*node.Node
}

func start(t *testing.T, count int, configure ...func(*node.Config)) *cluster {
	t.Helper()
	return startOn(t, vfs.NewCrashableMem(), count, count, configure...)
}

// startOn starts the first nodes of a cluster on a disk.
func startOn(t *testing.T, disk *vfs.MemFS, first, count int, configure ...func(*node.Config)) *cluster {
	t.Helper()
	c := launch(t, disk, 0, first, count, configure...)
	for _, n := range c.nodes {
		<-n.Ready()
	}
	return c
}

// launch starts the nodes in [from, to) of a cluster on a disk, without waiting for a quorum.
func launch(t *testing.T, disk *vfs.MemFS, from, to, count int, configure ...func(*node.Config)) *cluster {
	t.Helper()
	t.Cleanup(func() { time.Sleep(10 * time.Second) }) // questions of the gossip wait for answers
	c := &cluster{disk: disk, net: simnet.New(simnet.Options{})}
	cfg := node.Default()
	cfg.Replicas = 3 // so that most directories of a large cluster lack a given range
	for i := range count {
		cfg.InitialCluster = append(cfg.InitialCluster, node.Member{
			Name: fmt.Sprintf("n%d", i+1), PeerURLs: []string{fmt.Sprintf("http://10.0.0.%d:2380", i+1)},
		})
	}
	for i, m := range cfg.InitialCluster[from:to] {
		cfg := cfg
		u, err := url.Parse(m.PeerURLs[0])
		if err != nil {
			t.Fatal(err)
		}
		cfg.Name, cfg.DataDir, cfg.AdvertisePeerURLs = m.Name, dirOf(from+i), []url.URL{*u}
		cfg.CacheBytes, cfg.MemTableBytes, cfg.Replicas = 1<<20, 1<<20, min(count, 3)
		cfg.FS, cfg.Headless, cfg.InitialSplits = c.disk, true, [][]byte{[]byte("k3"), []byte("k6")}
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			return c.net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID)), nil
		}
		for _, f := range configure {
			f(&cfg)
		}
		n, err := node.New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		c.nodes = append(c.nodes, n)
	}
	for _, n := range c.nodes {
		if err := n.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

func dirOf(i int) string { return fmt.Sprintf("/n%d", i+1) }

func (c *cluster) put(t *testing.T, key, value string) (revision int64) {
	t.Helper()
	req := &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
	resp, err := c.nodes[0].KV().Put(auth.AsNode(t.Context()), req)
	if err != nil {
		t.Fatal(err)
	}
	return resp.Header.Revision
}

// crash ends all nodes as a power failure does, and returns what is on their disks then.
func (c *cluster) crash() *vfs.MemFS {
	left := c.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 0})
	c.close()
	return left
}

func (c *cluster) close() {
	for _, n := range c.nodes {
		_ = n.Close()
	}
	c.net.Close()
}

// TestSave loses most of a cluster, and saves the rest. Each range has at least what the survey promises.
func TestSave(t *testing.T) {
	for _, left := range [][]int{{0}, {1}, {2}, {0, 2}} {
		t.Run(fmt.Sprint(left), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { loseAndSave(t, left) })
		})
	}
}

func loseAndSave(t *testing.T, left []int) {
	c := start(t, 3)
	addRoot(t, c.nodes[1].Auth())
	const early, late = 60, 30
	put := map[string]int64{} // acknowledged, with their revisions
	for i := range early + late {
		key := fmt.Sprintf("k%d/%d", i%9, i)
		if put[key] = c.put(t, key, "value of "+key+"."); i == early {
			time.Sleep(time.Second) // every replica learns of what was committed
		}
	}
	txn := &pb.TxnRequest{}
	for i := range 9 {
		key := fmt.Sprintf("k%d/all", i)
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{
			RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte("value of " + key + ".")},
		}})
	}
	resp, err := c.nodes[1].KV().Txn(auth.AsNode(t.Context()), txn)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 9 {
		put[fmt.Sprintf("k%d/all", i)] = resp.Header.Revision
	}

	disk := c.crash()
	var survey *Survey
	o := Options{FS: disk, Confirm: func(s *Survey) error { survey = s; return nil }}
	for _, i := range left {
		o.Dirs = append(o.Dirs, dirOf(i))
	}
	if len(left) == 1 {
		o.Rewind = RewindNever // the table describes the newest writes of each range
	}
	var file bytes.Buffer
	err = Save(context.Background(), o, func(s *backup.Snapshot) error {
		_, err := s.WriteTo(&file)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(survey.Ranges) != 3 || len(survey.Lost) > 0 || survey.Missing != nil {
		t.Fatalf("%+v", survey)
	}
	missing := 0
	for key, rev := range put {
		if bytes.Contains(file.Bytes(), []byte("value of "+key+".")) {
			continue
		}
		missing++
		for _, r := range survey.Ranges {
			if r.Span.Contains(ids.UserKey([]byte(key))) && (r.Whole() || rev <= int64(r.Final)) {
				t.Errorf("%s of revision %d is missing, and the survey says %+v", key, rev, r)
			}
		}
	}
	for _, r := range survey.Ranges {
		// Each range had a change among the last 9 before the pause.
		if r.Votes != 3 || r.Found != len(left) || r.Whole() != (len(left) > 1) || r.Final < early-9 {
			t.Errorf("%+v", r)
		}
	}
	db, err := etcdfile.Open(bytes.NewReader(file.Bytes()), int64(file.Len()))
	if err != nil {
		t.Fatal(err)
	}
	if saved, err := db.Content(); err != nil || !saved.Auth.Enabled || len(saved.Auth.Users) != 1 {
		t.Errorf("saved users: %+v, %v", saved, err)
	}
	if p := survey.Placement; p.Votes != 3 || p.Found != len(left) {
		t.Errorf("the placement group: %+v", p)
	}
	t.Logf("%d of %d changes are missing", missing, len(put))
	if names, err := disk.List("/"); err != nil || strings.Contains(fmt.Sprint(names), "salvage") {
		t.Errorf("left on the disk: %v, %v", names, err)
	}
}

// addRoot adds user root and turns auth on.
func addRoot(t *testing.T, s pb.AuthServer) {
	t.Helper()
	ctx := auth.AsNode(t.Context())
	_, err := s.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"})
	if err == nil {
		_, err = s.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	}
	if err == nil {
		_, err = s.AuthEnable(ctx, &pb.AuthEnableRequest{})
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestCopySocket copies the directory of a node that was killed, with its socket.
func TestCopySocket(t *testing.T) {
	dir := t.TempDir()
	l, err := net.Listen("unix", filepath.Join(dir, "owner.sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := os.WriteFile(filepath.Join(dir, "file"), []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	to := filepath.Join(t.TempDir(), "copy")
	if err := copyDir(vfs.Default, dir, to); err != nil {
		t.Fatal(err)
	}
	if names, err := vfs.Default.List(to); err != nil || len(names) != 1 {
		t.Errorf("the copy has %v, %v", names, err)
	}
}

// TestRefused: what cannot be saved is named, and nothing is written.
func TestRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 1)
		defer c.close()
		use := func(s *backup.Snapshot) error { _, err := s.WriteTo(io.Discard); return err }
		no := errors.New("no")
		for dirs, want := range map[string]string{"/n1": "in use", "/n2": "not the data directory"} {
			o := Options{FS: c.disk, Dirs: []string{dirs}, Confirm: func(*Survey) error { return no }}
			if err := Save(t.Context(), o, use); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", dirs, err)
			}
		}
	})
}

// save salvages directories, and returns the survey and the file.
func save(o Options) (s *Survey, file []byte, err error) {
	var b bytes.Buffer
	o.Confirm = func(got *Survey) error { s = got; return nil }
	err = Save(context.Background(), o, func(s *backup.Snapshot) error { _, err := s.WriteTo(&b); return err })
	return s, b.Bytes(), err
}

// TestAnySubset salvages subsets of seven nodes. A key is in the file exactly if a directory has its range.
func TestAnySubset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 7)
		// The directory lists a replica that is being added before it has any data.
		paused := []byte(`{"replicas": 3, "paused": {"replicas": true, "hot": true, "spread": true}}`)
		if err := c.nodes[0].PutSetting(t.Context(), "balance", paused); err != nil {
			t.Fatal(err)
		}
		keys := []string{"k1", "k4", "k7"}
		for _, key := range keys {
			c.put(t, key, "value of "+key)
		}
		time.Sleep(10 * time.Second)
		holders, placed := map[string][]int{}, map[int]bool{}
		directory, err := c.nodes[0].Directory(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for i, n := range c.nodes {
			for _, d := range directory {
				if _, ok := d.On(n.ID()); !ok {
					continue
				}
				placed[i] = placed[i] || d.ID == ids.PlacementRange
				for _, key := range keys {
					if d.Span.Contains(ids.UserKey([]byte(key))) {
						holders[key] = append(holders[key], i)
					}
				}
			}
		}
		disk := c.crash()
		for _, left := range [][]int{{0}, {1}, {2}, {3}, {4}, {5}, {6}, {2, 3, 4, 0, 1}, {6, 5, 4}} {
			o := Options{FS: disk, Scratch: "/scratch", Partial: true, WithoutAuth: true}
			for _, i := range left {
				o.Dirs = append(o.Dirs, dirOf(i))
			}
			s, file, err := save(o)
			if err != nil {
				t.Fatalf("%v: %v", left, err)
			}
			for _, key := range keys {
				want := slices.ContainsFunc(left, func(i int) bool { return slices.Contains(holders[key], i) })
				lost := slices.ContainsFunc(s.Lost, func(l ids.Span) bool { return l.Contains(ids.UserKey([]byte(key))) })
				if got := bytes.Contains(file, []byte("value of "+key)); got != want || lost == want {
					t.Errorf("%v: %s is on %v; saved: %v, reported as lost: %v", left, key, holders[key], got, lost)
				}
			}
			if !slices.ContainsFunc(left, func(i int) bool { return placed[i] }) {
				o.WithoutAuth = false
				if _, _, err := save(o); !errors.Is(err, errUsersLost) {
					t.Errorf("%v, without WithoutAuth: %v", left, err)
				}
				o.Partial = false
				if _, _, err := save(o); !errors.Is(err, errNoPlacement) {
					t.Errorf("%v, without Partial: %v", left, err)
				}
			}
		}
		if names, _ := disk.List("/scratch"); len(names) > 0 {
			t.Errorf("left in the scratch directory: %v", names)
		}
	})
}

// TestTwoClusters mixes two clusters that were bootstrapped with the same flags, and so have the same id.
func TestTwoClusters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var disks []*vfs.MemFS
		for range 2 {
			c := start(t, 3)
			c.put(t, "k", "v")
			disks = append(disks, c.crash())
		}
		if _, err := vfs.Clone(disks[1], disks[0], dirOf(1), "/other"); err != nil {
			t.Fatal(err)
		}
		s, _, err := save(Options{FS: disks[0], Dirs: []string{dirOf(0), "/other"}})
		if s != nil || err == nil || !strings.Contains(err.Error(), "different clusters") {
			t.Errorf("survey %+v, error %v", s, err)
		}
		_, _, err = save(Options{FS: disks[0], Dirs: []string{dirOf(0)}, Scratch: dirOf(0) + "/tmp"})
		if err == nil || !strings.Contains(err.Error(), "invalid scratch directory") {
			t.Errorf("scratch directory inside of the data directory: %v", err)
		}
	})
}

// TestRemovedNode: the disk of a node that was removed adds no vote, and is no obstacle, even if a cut has excluded it.
func TestRemovedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		c.put(t, "k", "early value")
		_ = c.nodes[2].Close()
		time.Sleep(5 * time.Second)
		if err := c.nodes[0].SetNodeState(t.Context(), c.nodes[2].ID(), pontoonpb.NodeState_NODE_GONE); err != nil {
			t.Fatal(err)
		}
		fence, _ := json.Marshal(gate.Fence{Spans: []gate.Span{gate.Prefix("moved/")}})
		if _, err := c.nodes[0].Admin().SettingPut(t.Context(), &pontoonpb.SettingRecord{Name: gate.FenceSetting + "1", Value: fence}); err != nil {
			t.Fatal(err)
		}
		c.put(t, "k", "late value")
		time.Sleep(time.Second)
		s, file, err := save(Options{FS: c.crash(), Dirs: []string{dirOf(2), dirOf(1)}})
		if err != nil || !bytes.Contains(file, []byte("late value")) {
			t.Fatalf("the last write is missing: %v", err)
		}
		for _, r := range s.Ranges {
			if r.Found != 1 {
				t.Errorf("%+v", r)
			}
		}
	})
}
