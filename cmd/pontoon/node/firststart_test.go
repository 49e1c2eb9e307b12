package node

import (
	"context"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// machine has a disk and an address in a network, for tests that start nodes one by one.
type machine struct {
	t   *testing.T
	net *simnet.Network
	cfg *Config
	n   *Node
}

// machines returns n machines on which no node runs yet.
func machines(t *testing.T, n int) []*machine {
	net := simnet.New(simnet.Options{Seed: 1, Delay: time.Millisecond, LivenessTimeout: time.Second})
	var ms []*machine
	for i := 1; i <= n; i++ {
		c := cluster(t, n, i)
		c.FS, c.Headless, c.CacheBytes, c.MemTableBytes, c.Workers = vfs.NewMem(), true, 1<<20, 1<<20, 2
		c.Clock = clock.NewVirtual(1, time.Hour)
		c.Transport = func(p TransportParams) (PeerTransport, error) {
			return net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID), simnet.WithCheckPeer(p.CheckPeer),
				simnet.WithOnRejected(p.OnRejected), simnet.WithHandshake(p.Handshake)), nil
		}
		ms = append(ms, &machine{t: t, net: net, cfg: c})
	}
	t.Cleanup(func() {
		for _, m := range ms {
			m.stop()
		}
		net.Close()
		time.Sleep(10 * time.Second) // memberlist's Close does not wait for probes that are in flight
	})
	return ms
}

func (m *machine) start() {
	m.t.Helper()
	n, err := New(*m.cfg)
	if err != nil {
		m.t.Fatal(err)
	}
	m.n = n
	if err := n.Start(context.Background()); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) stop() {
	if m.n != nil {
		if err := m.n.Close(); err != nil {
			m.t.Error(err)
		}
		m.n = nil
	}
}

// ready waits until a node serves, and returns how long that took.
func (m *machine) ready(within time.Duration) time.Duration {
	m.t.Helper()
	began := time.Now()
	select {
	case <-m.n.Ready():
	case err := <-m.n.Err():
		m.t.Fatalf("%s: %v", m.cfg.Name, err)
	case <-time.After(within):
		m.t.Fatalf("%s does not serve after %v", m.cfg.Name, within)
	}
	return time.Since(began)
}

// TestBootstrapTogether: if all nodes are new, they bootstrap the cluster without waiting for a timeout, also if one
// of them starts a little later.
func TestBootstrapTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		ms[0].start()
		ms[1].start()
		time.Sleep(3 * time.Second)
		ms[2].start()
		for _, m := range ms {
			if took := m.ready(5 * time.Second); took > time.Second {
				t.Errorf("%s serves after %v", m.cfg.Name, took)
			}
		}
	})
}

// TestBootstrapWithoutOne: one node of the list does not run. The others bootstrap the cluster after a minute. The
// node joins the same cluster later, even if it has to ask while the cluster has no majority.
func TestBootstrapWithoutOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		ms[0].start()
		ms[1].start()
		if took := ms[0].ready(2 * time.Minute); took < bootstrap.Timeout || took > bootstrap.Timeout+10*time.Second {
			t.Errorf("bootstrapped after %v", took)
		}
		ms[1].ready(10 * time.Second)
		if _, err := ms[0].n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")}); err != nil {
			t.Fatal(err)
		}
		ms[1].stop()
		ms[2].start()
		time.Sleep(2 * bootstrap.Timeout)
		if ms[2].n.pendingRaft.Holding() == false {
			t.Error("it takes part in a cluster with data that could not say whether it is new")
		}
		ms[1].start()
		ms[2].ready(10 * time.Second)
		if r, err := ms[2].n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("a")}); err != nil || r.Count != 1 {
			t.Errorf("%v, %v", r, err)
		}
	})
}

// TestBootstrapAgain: a process ends while it waits to bootstrap a cluster, perhaps after its disk was registered.
// The next process continues with the same disk id. With other flags it starts from scratch.
func TestBootstrapAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		ms[0].start()
		disk := ms[0].n.id.DiskID
		time.Sleep(time.Second)
		ms[0].stop()
		ms[0].start()
		if ms[0].n.id.DiskID != disk {
			t.Error("another disk id")
		}
		ms[0].stop()
		ms[0].cfg.InitialSplits = [][]byte{[]byte("m")}
		ms[0].start()
		if states, err := ms[0].n.placementEngine.Ranges(); err != nil || len(states) != 1 || ms[0].n.id.DiskID == disk {
			t.Errorf("%v, %v, or the old disk id", states, err)
		}
	})
}

// TestForeignDataDir: if the directory has data that cannot be used, the error names them, and they stay
// unchanged.
func TestForeignDataDir(t *testing.T) {
	for what, c := range map[string]struct{ files, remove, want string }{
		"etcd's":                      {files: "data/member/wal", want: "etcd"},
		"no data engine":              {remove: "data/data", want: "data/"},
		"an emptied data engine":      {remove: "data/data", files: "data/data", want: "missing"},
		"no placement engine":         {remove: "data/placement", want: "placement/"},
		"an emptied placement engine": {remove: "data/placement", files: "data/placement", want: "placement/"},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := machines(t, 1)[0]
				if c.remove != "" {
					m.start()
					m.ready(10 * time.Second)
					m.stop()
					if err := m.cfg.FS.RemoveAll(c.remove); err != nil {
						t.Fatal(err)
					}
				}
				if c.files != "" {
					if err := m.cfg.FS.MkdirAll(c.files, 0o700); err != nil {
						t.Fatal(err)
					}
				}
				if n, err := New(*m.cfg); err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("want an error that names %s, got %v", c.want, err)
					if err == nil {
						_ = n.Close()
					}
				}
			})
		})
	}
}

// TestDataDirIsFile: the error names the flag.
func TestDataDirIsFile(t *testing.T) {
	c := cluster(t, 1, 1)
	c.DataDir = t.TempDir() + "/file"
	if err := os.WriteFile(c.DataDir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := New(*c)
	wantError(t, err, "--data-dir: "+c.DataDir+" is a file")
}

type introduceFunc = func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error)

func refuse(code codes.Code, why string) introduceFunc {
	return func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		return nil, status.Error(code, why)
	}
}

// TestBootstrapNamesTheMember: a member that came by `member add` has lost its disk, and starts with the flags of
// a first start. These flags make a different id than the member's. The error names the member's own id,
// because only that one can be removed.
func TestBootstrapNamesTheMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 3)[0]
		reason := &pontoonpb.Rejection{Reason: rejection.HasData, Member: 0x6083f5a8658f4980, MemberName: "n1"}
		m.cfg.Introduce = func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			return nil, rejection.Status(codes.FailedPrecondition, rejection.New(reason, "the member has data"))
		}
		m.start()
		err := <-m.n.Err()
		for _, want := range []string{
			"member 6083f5a8658f4980 n1 has already been bootstrapped", "`etcdctl member remove 6083f5a8658f4980`",
		} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v; want %s", err, want)
			}
		}
	})
}

// TestBootstrapBesideRefusedCertificate: the other nodes run, but a certificate keeps a node with an empty disk
// from reaching them. They may have data. So the node does not bootstrap a cluster without them, and its error
// names the certificate.
func TestBootstrapBesideRefusedCertificate(t *testing.T) {
	const expired = "transport: authentication handshake failed: tls: x509: certificate has expired"
	for why, want := range map[string]string{expired: "certificate has expired", "connection refused": ""} {
		synctest.Test(t, func(t *testing.T) {
			ms := machines(t, 3)
			for _, m := range ms[:2] {
				m.cfg.Introduce = refuse(codes.Unavailable, why)
				m.start()
			}
			if want == "" {
				ms[0].ready(2 * bootstrap.Timeout)
				return
			}
			select {
			case err := <-ms[0].n.Err():
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("%v; want %s", err, want)
				}
			case <-ms[0].n.Ready():
				t.Error("a cluster was bootstrapped beside nodes that may have data")
			}
		})
	}
}
