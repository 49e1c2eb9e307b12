package migrate_test

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// etcdCluster is a cluster of real etcd processes.
type etcdCluster struct {
	t       *testing.T
	dir     string
	release string
	flags   []string
	members []*machine
	running map[*machine]*exec.Cmd
	named   int
	outcome outcome
}

func newEtcdCluster(t *testing.T) *etcdCluster {
	c := &etcdCluster{t: t, dir: t.TempDir(), running: map[*machine]*exec.Cmd{}}
	t.Cleanup(func() {
		c.stop(syscall.SIGKILL, c.members...)
		logs, _ := filepath.Glob(filepath.Join(c.dir, "*.log"))
		for _, name := range logs {
			if text, _ := os.ReadFile(name); t.Failed() {
				t.Logf("%s:\n%s", name, text[max(0, len(text)-2000):])
			}
		}
	})
	return c
}

func (c *etcdCluster) url() string { return "http://" + testport.Addr(c.t) }

func (c *etcdCluster) newMember() *machine {
	c.named++
	name := fmt.Sprint("n", c.named)
	m := &machine{etcddir.Member{Name: name, PeerURLs: []string{c.url()}}, filepath.Join(c.dir, name), c.url()}
	c.members = append(c.members, m)
	return m
}

func (c *etcdCluster) memberFlags(m *machine) []string {
	var initial []string
	for _, m := range c.members {
		initial = append(initial, m.Name+"="+m.PeerURLs[0])
	}
	return []string{
		"--name", m.Name, "--data-dir", m.Dir, "--initial-advertise-peer-urls", m.PeerURLs[0],
		"--initial-cluster", strings.Join(initial, ","),
	}
}

// start starts members, and waits until they respond.
func (c *etcdCluster) start(ms ...*machine) {
	for _, m := range ms {
		cmd := exec.Command(filepath.Join(*releases, c.release, "etcd"), slices.Concat(c.memberFlags(m), c.flags, []string{
			"--listen-peer-urls", m.PeerURLs[0], "--listen-client-urls", m.Client, "--advertise-client-urls", m.Client,
			"--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false",
		})...)
		if len(c.members) > 1 {
			cmd.Args = append(cmd.Args, "--initial-cluster-state=existing")
		}
		log, err := os.OpenFile(m.Dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		check(c.t, err)
		cmd.Stderr = log
		check(c.t, cmd.Start(), log.Close())
		c.running[m] = cmd
	}
	for _, m := range ms {
		c.do(m, func(ctx context.Context, cli *clientv3.Client) error {
			_, err := cli.Get(ctx, "k", clientv3.WithSerializable())
			return err
		})
	}
}

func (c *etcdCluster) stop(signal syscall.Signal, ms ...*machine) {
	for _, m := range ms {
		if cmd := c.running[m]; cmd != nil {
			_ = cmd.Process.Signal(signal)
			_ = cmd.Wait()
			delete(c.running, m)
		}
	}
}

// do repeats a request until it succeeds.
func (c *etcdCluster) do(m *machine, request func(context.Context, *clientv3.Client) error) {
	c.t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		cli, err := clientv3.New(clientv3.Config{Endpoints: []string{m.Client}, Logger: zap.NewNop()})
		check(c.t, err)
		ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
		err = request(ctx, cli)
		cancel()
		if _ = cli.Close(); err == nil {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("%s: %v", m.Name, err)
		}
	}
}

// write puts a key several times, and notes the outcome.
func (c *etcdCluster) write(m *machine, times int) {
	c.t.Helper()
	c.do(m, func(ctx context.Context, cli *clientv3.Client) error {
		for range times {
			put, err := cli.Put(ctx, "k", "v")
			if err != nil {
				return err
			}
			c.outcome.Revision = put.Header.Revision
		}
		list, err := cli.MemberList(ctx)
		if err == nil {
			c.outcome.Members = membersOf(list.Members)
		}
		return err
	})
}

func (c *etcdCluster) add(url string, learner bool) (id uint64) {
	c.do(c.members[0], func(ctx context.Context, cli *clientv3.Client) error {
		added, err := pb.NewClusterClient(cli.ActiveConnection()).MemberAdd(ctx,
			&pb.MemberAddRequest{PeerURLs: []string{url}, IsLearner: learner}, grpc.WaitForReady(true))
		id = added.GetMember().GetID()
		return err
	})
	return id
}

// grow makes a cluster of three as kubeadm does, by promoting learners.
func (c *etcdCluster) grow(release string, flags ...string) {
	c.release, c.flags = release, flags
	c.start(c.newMember())
	c.write(c.members[0], 1)
	for range 2 {
		m := c.newMember()
		m.ID = c.add(m.PeerURLs[0], true)
		c.start(m)
		c.do(c.members[0], func(ctx context.Context, cli *clientv3.Client) error {
			_, err := cli.MemberPromote(ctx, m.ID)
			return err
		})
		c.write(m, 1)
	}
}

// reconfigure replaces the third member by a plain voter, moves the second, and adds a learner that never starts.
func (c *etcdCluster) reconfigure() {
	first, moved, old := c.members[0], c.members[1], c.members[2]
	m := c.newMember()
	c.add(m.PeerURLs[0], false)
	c.start(m)
	c.stop(syscall.SIGTERM, old)
	c.write(first, 1)
	c.do(first, func(ctx context.Context, cli *clientv3.Client) error {
		_, err := cli.MemberRemove(ctx, old.ID)
		return err
	})
	c.members = slices.Delete(c.members, 2, 3)
	check(c.t, os.RemoveAll(old.Dir))
	c.stop(syscall.SIGTERM, moved)
	c.write(first, 1)
	moved.PeerURLs = []string{c.url()}
	c.do(first, func(ctx context.Context, cli *clientv3.Client) error {
		_, err := cli.MemberUpdate(ctx, moved.ID, moved.PeerURLs)
		return err
	})
	c.start(moved)
	c.write(moved, 6)
	c.add(c.url(), true)
}

// crash stops the first member, and kills the others after more writes.
func (c *etcdCluster) crash() {
	c.stop(syscall.SIGTERM, c.members[0])
	c.write(c.members[1], 2)
	c.stop(syscall.SIGKILL, c.members...)
}

func (c *etcdCluster) restart(release string) {
	c.release = release
	for _, m := range c.members {
		c.stop(syscall.SIGTERM, m)
		c.start(m)
		c.write(m, 1)
	}
}

// roll restarts each member with another release, and waits for the cluster version.
func (c *etcdCluster) roll(release string) {
	c.restart(release)
	c.awaitVersion(`"etcdcluster":"` + release[:3])
	c.restart(release) // commits the version to each database
}

// upgrade upgrades a cluster whose databases list two of its voters as learners.
func (c *etcdCluster) upgrade(releases ...string) {
	c.grow("3.5.16")
	c.flags = []string{"--max-learners=2"} // or 3.6 does not start
	for _, r := range releases {
		c.roll(r)
	}
	c.crash()
}

// upgradeRestored upgrades a cluster whose databases still list the member from before a restore. etcd 3.6 reports
// that one as a member, although it has no vote.
func (c *etcdCluster) upgradeRestored() {
	c.restore("3.4")
	members := c.outcome.Members
	c.start(c.members...)
	c.roll("3.5.16")
	c.restart("3.6")
	c.crash()
	c.outcome.Members = members
}

func (c *etcdCluster) awaitVersion(want string) {
	for _, m := range c.members {
		c.do(m, func(context.Context, *clientv3.Client) error {
			if got := c.web(http.MethodGet, m.Client+"/version"); !strings.Contains(got, want) {
				return fmt.Errorf("the version is %s, want %s", got, want)
			}
			return nil
		})
	}
}

func (c *etcdCluster) web(method, url string) string {
	req, err := http.NewRequestWithContext(c.t.Context(), method, url, nil)
	check(c.t, err)
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	check(c.t, err)
	body, err := io.ReadAll(resp.Body)
	check(c.t, err, resp.Body.Close())
	return string(body)
}

func (c *etcdCluster) downgrade(release string) {
	c.awaitVersion(`"storage":"` + c.release)
	c.do(c.members[0], func(ctx context.Context, cli *clientv3.Client) error {
		_, err := cli.Downgrade(ctx, clientv3.DowngradeEnable, release)
		return err
	})
	c.awaitVersion(`"storage":"` + release)
	c.roll(release)
}

// force restarts the second member with --force-new-cluster.
func (c *etcdCluster) force() {
	c.write(c.members[1], 6)
	c.stop(syscall.SIGTERM, c.members[1], c.members[0], c.members[2])
	check(c.t, os.RemoveAll(c.members[0].Dir), os.RemoveAll(c.members[2].Dir))
	c.members, c.flags = c.members[1:2], append(c.flags, "--force-new-cluster")
	c.start(c.members[0])
	c.write(c.members[0], 1)
	c.stop(syscall.SIGKILL, c.members...)
}

// restore restores the snapshot of one member on three others. A copy of them is started for the outcome.
func (c *etcdCluster) restore(release string) {
	c.release = release
	source := c.newMember()
	c.start(source)
	c.write(source, 3)
	c.stop(syscall.SIGTERM, source)
	c.members = nil
	tool := filepath.Join(*releases, release, "etcdutl")
	if release == "3.4" {
		tool = filepath.Join(*releases, release, "etcdctl")
	}
	restoreAll := func() {
		for _, m := range c.members {
			check(c.t, os.RemoveAll(m.Dir))
			args := append([]string{"snapshot", "restore", "--skip-hash-check", etcddir.In(source.Dir, "").DB()}, c.memberFlags(m)...)
			if out, err := exec.Command(tool, args...).CombinedOutput(); err != nil {
				c.t.Fatalf("%v\n%s", err, out)
			}
		}
	}
	for range 3 {
		c.newMember()
	}
	restoreAll()
	revision := c.outcome.Revision
	c.start(c.members...)
	c.write(c.members[0], 1)
	c.stop(syscall.SIGKILL, c.members...)
	c.outcome.Revision = revision
	restoreAll()
	check(c.t, os.RemoveAll(source.Dir))
}

// receive leaves the third member as a crash does after it has logged the leader's snapshot, and before it has
// renamed the database that came with it.
func (c *etcdCluster) receive() {
	m := c.members[2]
	db := etcddir.In(m.Dir, "").DB()
	c.stop(syscall.SIGTERM, m)
	old, err := os.ReadFile(db)
	check(c.t, err)
	c.write(c.members[0], 150)
	c.start(m)
	c.do(m, func(ctx context.Context, cli *clientv3.Client) error {
		_, err := cli.Get(ctx, "k")
		return err
	})
	c.stop(syscall.SIGTERM, m)
	c.stop(syscall.SIGKILL, c.members...)
	snaps, _ := filepath.Glob(filepath.Join(filepath.Dir(db), "*.snap"))
	_, index, _ := strings.Cut(filepath.Base(slices.Max(snaps)), "-")
	check(c.t, os.Rename(db, filepath.Join(filepath.Dir(db), index+".db")), os.WriteFile(db, old, 0o600))
}

// writeV2 leaves 10 keys of the v2 API.
func (c *etcdCluster) writeV2(release string, flags ...string) {
	c.release, c.flags = release, append(flags, "--enable-v2")
	m := c.newMember()
	c.start(m)
	c.write(m, 1)
	for i := range 11 {
		c.web(http.MethodPut, fmt.Sprintf("%s/v2/keys/service/%d?value=v", m.Client, i))
	}
	c.web(http.MethodPut, m.Client+"/v2/keys/old/key?value=v")
	c.web(http.MethodDelete, m.Client+"/v2/keys/old?recursive=true")
	c.web(http.MethodDelete, m.Client+"/v2/keys/service/0")
	c.outcome.V2Keys = 10
	c.stop(syscall.SIGKILL, m)
}

// pack archives the members' directories and the outcome, without the space that etcd preallocates.
func (c *etcdCluster) pack(file string) {
	text, err := json.Marshal(c.outcome)
	check(c.t, err, os.WriteFile(filepath.Join(c.dir, outcomeFile), text, 0o600))
	var out bytes.Buffer
	z := zip.NewWriter(&out)
	check(c.t, fs.WalkDir(os.DirFS(c.dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || slices.Contains([]string{".tmp", ".log"}, filepath.Ext(name)) {
			return err
		}
		data, err := os.ReadFile(filepath.Join(c.dir, name))
		check(c.t, err)
		w, err := z.Create(name)
		check(c.t, err)
		_, err = w.Write(data[:min(len(data), len(bytes.TrimRight(data, "\x00"))+64<<10)])
		return err
	}))
	check(c.t, z.Close(), os.MkdirAll(filepath.Dir(file), 0o755))
	check(c.t, os.WriteFile(file, out.Bytes(), 0o644))
}
