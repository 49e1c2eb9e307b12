package migrate_test

import (
	"archive/zip"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

var (
	releases = flag.String("releases", "", "`directory` with the etcd releases that .ci/migration installs")
	save     = flag.Bool("save", false, "with -releases: rewrite testdata/releases")
)

// scenarios make the directories of a cluster. 3.5.16 stands for 3.5.1 to 3.5.19, and 3.5 for the later ones.
func scenarios() map[string]func(*etcdCluster) {
	all := map[string]func(*etcdCluster){
		"upgraded-3.6":   func(c *etcdCluster) { c.upgrade("3.6") },
		"upgraded-3.7":   func(c *etcdCluster) { c.upgrade("3.6", "3.7") },
		"downgraded-3.5": func(c *etcdCluster) { c.grow("3.6"); c.downgrade("3.5"); c.crash() },
		"received-3.7": func(c *etcdCluster) {
			c.grow("3.7", "--snapshot-count=10", "--snapshot-catchup-entries=5")
			c.receive()
		},
		"v2-3.4":           func(c *etcdCluster) { c.writeV2("3.4") },
		"v2-3.5":           func(c *etcdCluster) { c.writeV2("3.5", "--snapshot-count=5") },
		"stale-member-3.6": (*etcdCluster).upgradeRestored,
	}
	for _, r := range []string{"3.4", "3.5.16", "3.5", "3.6", "3.7"} {
		all["grown-"+r] = func(c *etcdCluster) { c.grow(r); c.reconfigure(); c.crash() }
		all["snapshot-"+r] = func(c *etcdCluster) { c.grow(r, "--snapshot-count=5"); c.reconfigure(); c.crash() }
		all["forced-"+r] = func(c *etcdCluster) { c.grow(r, "--snapshot-count=5"); c.force() }
		all["restored-"+r] = func(c *etcdCluster) { c.restore(r) }
	}
	return all
}

// outcome is what etcd has served last.
type outcome struct {
	Members  []etcddir.Member // by ID
	Revision int64
	V2Keys   int
}

const outcomeFile = "outcome.json"

func unpackCluster(t *testing.T, name string) (dir string, want outcome) {
	dir = t.TempDir()
	z, err := zip.OpenReader(filepath.Join("testdata", "releases", name+".zip"))
	check(t, err)
	check(t, os.CopyFS(dir, z), z.Close())
	text, err := os.ReadFile(filepath.Join(dir, outcomeFile))
	check(t, err, json.Unmarshal(text, &want))
	return dir, want
}

// TestReleases migrates the directories that TestReleasesLive has saved.
func TestReleases(t *testing.T) {
	t.Parallel()
	for name := range scenarios() {
		t.Run(name, func(t *testing.T) {
			dir, want := unpackCluster(t, name)
			checkMigration(t, dir, want)
		})
	}
}

// TestReleasesLive runs the scenarios on real etcd, and then starts Pontoon on the directories.
func TestReleasesLive(t *testing.T) {
	if *releases == "" {
		t.Skip("needs -releases")
	}
	all := scenarios()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newEtcdCluster(t)
			all[name](c)
			if *save {
				c.pack(filepath.Join("testdata", "releases", name+".zip"))
			}
			checkMigration(t, c.dir, c.outcome)
			for i, n := range start(t, nil, c.members...) {
				got := read(t, n)
				list, err := n.Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
				check(t, err)
				if got.Header.Revision < c.outcome.Revision || got.Kvs[0].ModRevision != c.outcome.Revision ||
					!reflect.DeepEqual(membersOf(list.Members), c.outcome.Members) {
					t.Errorf("%s serves %v with %v; etcd had %+v", c.members[i].Name, got, list.Members, c.outcome)
				}
			}
		})
	}
}

func membersOf(list []*pb.Member) (out []etcddir.Member) {
	for _, m := range list {
		out = append(out, etcddir.Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, Learner: m.IsLearner})
	}
	slices.SortFunc(out, func(a, b etcddir.Member) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// checkMigration runs the migration of all members that have started, on other ports than etcd's and without nodes.
func checkMigration(t *testing.T, dir string, want outcome) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ports := map[string]net.Listener{}
	started := slices.DeleteFunc(slices.Clone(want.Members), func(m etcddir.Member) bool { return m.Name == "" })
	for _, m := range started {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(t, err)
		ports[m.PeerURLs[0]] = l
	}
	var running, importing sync.WaitGroup
	importing.Add(len(started))
	for _, m := range started {
		core, logs := observer.New(zap.WarnLevel)
		imported := sync.OnceFunc(importing.Done)
		cfg := migrate.Config{
			Paths: etcddir.In(filepath.Join(dir, m.Name), ""), Logger: zap.New(core),
			Listener: ports[m.PeerURLs[0]], Credentials: insecure.NewCredentials(),
			Diagnose: func(_ context.Context, _ string, err error) error { return err },
			Dial: func(url string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
				if ports[url] == nil {
					return nil, fmt.Errorf("no member at %s", url)
				}
				return grpc.NewClient(ports[url].Addr().String(), append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
			},
			Import: func(ctx context.Context, _ uint64, _ *pontoonpb.EtcdState, from restore.Source) error {
				last := int64(0)
				if err := from.Versions(ctx, func(v *restore.Version) error { last = int64(v.Mod); return nil }); err != nil {
					return err
				}
				if last != want.Revision {
					t.Errorf("%s imports revision %d, and etcd was at %d", m.Name, last, want.Revision)
				}
				imported()
				importing.Wait() // no node takes over the service for the other members
				return nil
			},
		}
		running.Go(func() {
			defer imported()
			self, chosen, err := migrate.Run(ctx, cfg)
			var got []etcddir.Member
			for _, m := range chosen.GetMembers() {
				got = append(got, etcddir.Member{ID: m.Id, Name: m.Name, PeerURLs: m.PeerUrls, Learner: m.Learner})
			}
			if err != nil || self != m.ID || !reflect.DeepEqual(got, want.Members) {
				t.Errorf("%s: %v, with the members\n%+v; etcd had\n%+v\n%v", m.Name, err, got, want.Members, logs.All())
				cancel()
			}
			warnings := logs.FilterMessageSnippet("v2 API").All()
			if len(warnings) != min(want.V2Keys, 1) ||
				want.V2Keys > 0 && !strings.Contains(warnings[0].Message, fmt.Sprintf(" %d keys", want.V2Keys)) {
				t.Errorf("%s: etcd had %d keys of the v2 API, and the warnings are %v", m.Name, want.V2Keys, warnings)
			}
		})
	}
	running.Wait()
}

// TestDamagedSnapshots: like etcd, the reader falls back to an earlier snapshot, and then to the start of the log.
func TestDamagedSnapshots(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"snapshot-3.4", "snapshot-3.5.16", "snapshot-3.7"} {
		dir, want := unpackCluster(t, name)
		p := etcddir.In(filepath.Join(dir, "n2"), "")
		files, _ := filepath.Glob(filepath.Join(p.Member, "snap", "*.snap"))
		if len(files) < 2 {
			t.Fatalf("%s has the snapshots %q", name, files)
		}
		for _, file := range slices.Backward(files) {
			data, err := os.ReadFile(file)
			check(t, err, os.WriteFile(file, bytes.ReplaceAll(data, []byte("127.0.0.1"), []byte("127.0.0.2")), 0o600))
			d, err := etcddir.Open(t.Context(), p, nil)
			check(t, err)
			check(t, d.Close())
			if d.MembersError == nil && !reflect.DeepEqual(d.Members, want.Members) || d.MembersError != nil && file == files[len(files)-1] {
				t.Errorf("%s without %s: %+v, %v; want %+v", name, filepath.Base(file), d.Members, d.MembersError, want.Members)
			}
		}
	}
}

// TestReceivedSnapshot: a follower that has not installed the leader's database yet is read as etcd would start it.
func TestReceivedSnapshot(t *testing.T) {
	t.Parallel()
	dir, want := unpackCluster(t, "received-3.7")
	d, err := etcddir.Open(t.Context(), etcddir.In(filepath.Join(dir, "n3"), ""), nil)
	check(t, err)
	if check(t, d.MembersError, d.Close()); int64(d.Header().Revision) != want.Revision {
		t.Errorf("revision %d, want %d", d.Header().Revision, want.Revision)
	}
}
