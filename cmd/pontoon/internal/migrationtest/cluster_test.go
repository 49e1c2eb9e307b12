package migrate_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// config has no --initial-cluster: the membership has to come from the directory.
func (m *machine) config() node.Config {
	parse := func(s string) []url.URL {
		u, _ := url.Parse(s)
		return []url.URL{*u}
	}
	c := node.Default()
	c.Name, c.DataDir, c.CacheBytes, c.MemTableBytes = m.Name, m.Dir, 8<<20, 1<<20
	c.ListenClientURLs, c.AdvertiseClientURLs = parse(m.Client), parse(m.Client)
	c.ListenPeerURLs, c.AdvertisePeerURLs = parse(m.PeerURLs[0]), parse(m.PeerURLs[0])
	c.HeartbeatInterval, c.ElectionTimeout = 25*time.Millisecond, 250*time.Millisecond
	c.Salvage, c.OwnerSocket = salvage.Member, node.OwnerSocketAuto
	c.SetInitialClusterFromSelf()
	return c
}

func launch(ctx context.Context, c node.Config) (_ *node.Node, err error) {
	if c.PeerListeners, err = node.Listen("listen-peer-urls", c.ListenPeerURLs, c.GRPC); err != nil {
		return nil, err
	}
	c.Context = ctx
	n, err := node.New(c)
	if err != nil {
		node.CloseListeners(c.PeerListeners)
		return nil, err
	}
	if err = n.Start(ctx); err == nil {
		select {
		case <-n.Ready():
			return n, nil
		case err = <-n.Err():
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	_ = n.Close()
	return nil, err
}

// start starts nodes at the same time, and waits until they serve. change may be nil.
func start(t *testing.T, change func(*node.Config), ms ...*machine) []*node.Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	nodes, errs := make([]*node.Node, len(ms)), make([]error, len(ms))
	var wg sync.WaitGroup
	for i, m := range ms {
		c := m.config()
		if change != nil {
			change(&c)
		}
		wg.Go(func() { nodes[i], errs[i] = launch(ctx, c) })
	}
	wg.Wait()
	t.Cleanup(func() { stop(nodes...) })
	check(t, errs...)
	return nodes
}

func stop(nodes ...*node.Node) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		if n != nil {
			wg.Go(func() { _ = n.Close() })
		}
	}
	wg.Wait()
}

func allKeys() *pb.RangeRequest { return &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}} }

func read(t *testing.T, n *node.Node) *pb.RangeResponse {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		got, err := n.KV().Range(t.Context(), allKeys())
		if err == nil {
			return got
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

func wantRejection(t *testing.T, m *machine, parts ...string) {
	t.Helper()
	n, err := launch(t.Context(), m.config())
	stop(n)
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Fatalf("%v; want %q", err, part)
		}
	}
}

// TestLateMembers: a quorum with the same state serves at once. A voter that is behind, and a learner, come later.
func TestLateMembers(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ms := machines(t, 4)
	ms[3].Learner = true
	want := history{stored: 10, logged: 5}
	for i, h := range []history{want, {stored: 15}, {stored: 4, logged: 1}, want} {
		h.write(t, ms[i], ms)
	}
	nodes := start(t, nil, ms[:2]...)
	nodes = append(nodes, start(t, nil, ms[2:]...)...)
	for i, n := range nodes[:3] {
		want.verify(t, ms[i], read(t, n))
	}
	list, err := nodes[0].Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
	check(t, err)
	for _, m := range ms {
		found := false
		for _, got := range list.Members {
			found = found || got.ID == m.ID && got.IsLearner == m.Learner && len(got.ClientURLs) == 1
		}
		if !found {
			t.Errorf("%+v is not in %v", m, list.Members)
		}
	}

	// A member that has voted must not start over from etcd's files.
	stop(nodes[2])
	check(t, os.RemoveAll(filepath.Join(ms[2].Dir, "data")), os.RemoveAll(filepath.Join(ms[2].Dir, "placement")))
	awaitWarning(t, ms[2].config(), "already runs Pontoon")
}

// awaitWarning starts a node that has to wait, and to say why.
func awaitWarning(t *testing.T, c node.Config, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	core, logs := observer.New(zap.WarnLevel)
	c.Logger = zap.New(core)
	says := func(e observer.LoggedEntry) bool { return strings.Contains(fmt.Sprint(e.ContextMap()), want) }
	go func() {
		for ctx.Err() == nil && logs.Filter(says).Len() == 0 {
			time.Sleep(20 * time.Millisecond)
		}
		cancel()
	}()
	n, err := launch(ctx, c)
	stop(n)
	if err == nil || logs.Filter(says).Len() == 0 {
		t.Errorf("%v, and no warning with %q in %v", err, want, logs.All())
	}
}

func TestPeerIsEtcd(t *testing.T) {
	t.Parallel()
	etcd := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"etcdserver":"3.6.8","etcdcluster":"3.6.0"}`)
	}))
	defer etcd.Close()
	ms := machines(t, 2)
	ms[1].PeerURLs = []string{etcd.URL}
	history{stored: 1}.write(t, ms[0], ms)
	awaitWarning(t, ms[0].config(), "this peer is an etcd 3.6.8")
}

// TestChangedMemberDir: a node never ignores a member/ that it has not imported, and never deletes its own data.
func TestChangedMemberDir(t *testing.T) {
	t.Parallel()
	ms := machines(t, 1)
	m, restored := ms[0], history{stored: 3, restored: true}
	keys := func(want int) {
		t.Helper()
		n := start(t, nil, m)[0]
		defer stop(n)
		if got := read(t, n); len(got.Kvs) != want {
			t.Fatalf("%d keys, want %d", len(got.Kvs), want)
		}
		_, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("later")})
		check(t, err)
		if _, err := os.Stat(filepath.Join(m.Dir, node.OwnerSocketName)); err == nil {
			t.Error("there is a socket, which copy tools fail on")
		}
	}
	restored.write(t, m, ms)
	keys(3)
	keys(4)

	copied := t.TempDir() // without modification times
	check(t, os.CopyFS(copied, os.DirFS(m.Dir)))
	m.Dir = copied
	keys(4)

	restored.write(t, m, ms) // the same snapshot again
	keys(3)
	if old, _ := filepath.Glob(filepath.Join(m.Dir, "replaced-*", "data")); len(old) != 1 {
		t.Errorf("the previous data is in %q", old)
	}

	check(t, os.Rename(filepath.Join(m.Dir, "data"), filepath.Join(m.Dir, "lost")))
	wantRejection(t, m, "has placement/ but no data/")
	check(t, os.Rename(filepath.Join(m.Dir, "lost"), filepath.Join(m.Dir, "data")))

	history{stored: 3, logged: 1}.write(t, m, ms) // etcd has run again
	wantRejection(t, m, "move member/ away", "move data/ and placement/ away")
	check(t, os.Remove(etcddir.In(m.Dir, "").DB()))
	wantRejection(t, m, "has no snap/db")

	restored.write(t, m, ms) // beside the data of an earlier release
	check(t, os.Remove(filepath.Join(m.Dir, "member.imported")))
	wantRejection(t, m, "was never imported")
	check(t, os.RemoveAll(etcddir.In(m.Dir, "").Member))
	keys(4)
}

// TestAlone: the last of three members takes a snapshot, and then becomes a cluster of one.
func TestAlone(t *testing.T) {
	t.Parallel()
	ms, h := machines(t, 3), history{stored: 5}
	for _, m := range ms {
		h.write(t, m, ms)
	}
	nodes := start(t, nil, ms...)
	_, err := nodes[0].KV().Put(t.Context(), &pb.PutRequest{Key: key(5), Value: h.value(5)})
	check(t, err)
	h.stored++
	h.verify(t, ms[0], read(t, nodes[0]))
	term := read(t, nodes[0]).Header.RaftTerm
	if term <= etcdTerm {
		t.Errorf("term %d after etcd's %d", term, etcdTerm)
	}
	stop(nodes[1:]...)
	check(t, nodes[0].BackupConfig().Local(t.Context(), t.TempDir(), nil, func(s *backup.Snapshot) error {
		if s.Versions < h.stored {
			t.Errorf("the snapshot has %d versions", s.Versions)
		}
		return nil
	}))
	stop(nodes[0])
	for range 2 { // the flag may stay
		n := start(t, func(c *node.Config) { c.ForceNewCluster = true }, ms[0])[0]
		got := read(t, n)
		h.verify(t, ms[0], got)
		if got.Header.RaftTerm <= term {
			t.Errorf("term %d after %d", got.Header.RaftTerm, term)
		}
		term = got.Header.RaftTerm
		if list, err := n.Cluster().MemberList(t.Context(), &pb.MemberListRequest{}); len(list.GetMembers()) != 1 {
			t.Errorf("members %v, %v; want only n1", list, err)
		}
		stop(n)
	}
	if old, _ := filepath.Glob(filepath.Join(ms[0].Dir, "replaced-*")); len(old) != 1 {
		t.Errorf("the previous data is in %q", old)
	}
}

// TestAloneWithoutRanges: with one replica of each range, a member has only some of them.
func TestAloneWithoutRanges(t *testing.T) {
	t.Parallel()
	ms := machines(t, 3)
	for _, m := range ms {
		history{stored: 5}.write(t, m, ms)
	}
	stop(start(t, func(c *node.Config) { c.Replicas, c.InitialSplits = 1, [][]byte{key(2), key(4)} }, ms...)...)
	c := ms[0].config()
	c.ForceNewCluster = true
	if _, err := launch(t.Context(), c); err == nil || !strings.Contains(err.Error(), `no replica of the keys from "key-00002"`) {
		t.Error(err)
	}
}

func TestEmptyEtcdAlone(t *testing.T) {
	t.Parallel()
	ms := machines(t, 3)
	history{}.write(t, ms[0], ms)
	history{}.verify(t, ms[0], read(t, start(t, func(c *node.Config) { c.ForceNewCluster = true }, ms[0])[0]))
}

// TestAddedAgain replaces a member as etcd's runbooks do. They delete only member/.
func TestAddedAgain(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ms, h := machines(t, 3), history{stored: 5}
	for _, m := range ms {
		h.write(t, m, ms)
	}
	nodes := start(t, nil, ms...)
	stop(nodes[2])
	retry := func(f func() error) {
		for end := time.Now().Add(time.Minute); f() != nil && time.Now().Before(end); {
			time.Sleep(50 * time.Millisecond)
		}
	}
	retry(func() error {
		_, err := nodes[0].Cluster().MemberRemove(t.Context(), &pb.MemberRemoveRequest{ID: ms[2].ID})
		return err
	})
	retry(func() error {
		added, err := nodes[0].Cluster().MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: ms[2].PeerURLs})
		ms[2].ID = added.GetMember().GetID()
		return err
	})
	check(t, os.RemoveAll(etcddir.In(ms[2].Dir, "").Member))
	h.verify(t, ms[2], read(t, start(t, func(c *node.Config) {
		c.InitialClusterState = node.ClusterExisting
		c.InitialCluster = append(c.InitialCluster, node.Member{Name: "n1", PeerURLs: ms[0].PeerURLs})
	}, ms[2])[0]))
	if old, _ := filepath.Glob(filepath.Join(ms[2].Dir, "removed-*", "data")); len(old) != 1 {
		t.Errorf("the previous data is in %q", old)
	}
}

// TestRestoreKeepsMembership starts a restored directory with the flags of another cluster.
func TestRestoreKeepsMembership(t *testing.T) {
	t.Parallel()
	ms := machines(t, 2)
	history{stored: 5}.write(t, ms[1], ms[1:])
	from, err := etcddir.Open(t.Context(), etcddir.In(ms[1].Dir, ""), nil)
	check(t, err)
	defer from.Close()
	c := node.Default()
	c.DataDir = ms[0].Dir
	c.SetInitialClusterFromSelf()
	_, err = node.Restore(t.Context(), &c, from, nil)
	check(t, err)
	n := start(t, func(c *node.Config) { c.InitialClusterState = node.ClusterExisting }, ms[0])[0]
	list, err := n.Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
	check(t, err)
	if m := list.Members[0]; len(read(t, n).Kvs) != 5 || m.Name != "n1" || m.PeerURLs[0] != ms[0].PeerURLs[0] {
		t.Errorf("%v", list.Members)
	}
}
