package node

import (
	"context"
	"errors"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/etcd/api/v3/authpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"
)

// pastOf is a history of one key for each revision. fails makes it end with an error.
type pastOf struct {
	revision ids.Revision
	fails    bool
	auth     etcdfile.Auth
	settings map[string][]byte
}

func (p pastOf) Header() restore.Header {
	return restore.Header{ID: [32]byte{byte(p.revision)}, Revision: p.revision, Auth: p.auth, Settings: p.settings}
}

func (p pastOf) Versions(_ context.Context, fn func(*restore.Version) error) error {
	for r := ids.Revision(2); r <= p.revision; r++ {
		v := restore.Version{Key: []byte{byte(r)}}
		v.Mod, v.Create, v.Version.Version = r, r, 1
		if err := fn(&v); err != nil {
			return err
		}
	}
	if p.fails {
		return errors.New("the source broke")
	}
	return nil
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%v; want %q", err, want)
	}
}

// startError returns the error of a start that has to fail at once.
func (m *machine) startError() error {
	n, err := New(*m.cfg)
	if err == nil {
		_ = n.Close()
	}
	return err
}

// TestImportThenStart imports, and starts with other flags, which must not lose the import.
func TestImportThenStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		if m.cfg.HasData() {
			t.Error("there are data already")
		}
		if _, err := Import(t.Context(), m.cfg, pastOf{revision: 40}, nil); err != nil {
			t.Fatal(err)
		}
		if !m.cfg.HasData() {
			t.Error("there are no data")
		}
		_, err := Import(t.Context(), m.cfg, pastOf{revision: 40}, nil)
		wantError(t, err, "already has data")
		good := *m.cfg
		m.cfg.InitialClusterToken = "another"
		if err := m.startError(); err == nil || !strings.Contains(err.Error(), "--initial-cluster-token") || strings.Count(err.Error(), "--") != 1 {
			t.Errorf("got %v, want an error that names only the token", err)
		}
		*m.cfg = good
		m.cfg.InitialSplits = [][]byte{[]byte("m")}
		wantError(t, m.startError(), "--initial-splits: data has an import for another cluster")
		*m.cfg = good
		m.cfg.InitialCluster, m.cfg.Join = nil, []string{"10.0.0.9:2380"}
		wantError(t, m.startError(), "has an import for another cluster")
		*m.cfg = good
		if err := m.cfg.FS.MkdirAll("data/import/rest", 0o700); err != nil {
			t.Fatal(err)
		}
		m.start()
		if _, err := m.cfg.FS.Stat("data/import"); err == nil {
			t.Error("what the import has left stays")
		}
		m.ready(10 * time.Second)
		if current, _, err := m.n.client.Confirm(t.Context()); err != nil || current != 40 {
			t.Errorf("it begins at revision %v: %v", current, err)
		}
		if p, err := m.n.client.Plan(
			t.Context(), &pontoonpb.PlanQuery{},
		); err != nil || len(p.Unfinished) > 0 {
			t.Errorf("a new cluster waits for the end of an upgrade: %q, %v", p.GetUnfinished(), err)
		}
	})
}

func TestImportSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		want := map[string][]byte{"quota/prefix//t/": []byte(`{"keys":3}`), "balance": []byte(`{"replicas":5}`)}
		if _, err := Import(t.Context(), m.cfg, pastOf{revision: 40, settings: want}, nil); err != nil {
			t.Fatal(err)
		}
		m.start()
		m.ready(10 * time.Second)
		if got, err := m.n.operatorSettings(t.Context()); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %q, want %q: %v", got, want, err)
		}
	})
}

// TestImportUnfinished breaks an import. The node does not start without the data, and the import can be
// repeated.
func TestImportUnfinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		_, err := Import(t.Context(), m.cfg, pastOf{revision: 40, fails: true}, nil)
		wantError(t, err, "the source broke")
		wantError(t, m.startError(), "has an import that did not finish")
		if _, err := Import(t.Context(), m.cfg, pastOf{revision: 40}, nil); err != nil {
			t.Fatal(err)
		}
		m.start()
		m.ready(10 * time.Second)
	})
}

// savedUsers are users and roles as etcd saves them. Auth is on.
func savedUsers(t *testing.T) etcdfile.Auth {
	t.Helper()
	root := &authpb.User{Name: []byte("root"), Roles: []string{"root"}, Options: &authpb.UserAddOptions{}}
	var err error
	if root.Password, err = bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost); err != nil {
		t.Fatal(err)
	}
	reader := &authpb.Role{Name: []byte("reader"), KeyPermission: []*authpb.Permission{{Key: []byte("a")}}}
	out := etcdfile.Auth{Enabled: true, Revision: 8}
	for _, add := range []struct {
		to *[]etcdfile.Record
		m  interface {
			proto.Message
			GetName() []byte
		}
	}{{&out.Users, root}, {&out.Roles, reader}} {
		value, err := proto.Marshal(add.m)
		if err != nil {
			t.Fatal(err)
		}
		*add.to = append(*add.to, etcdfile.Record{Key: add.m.GetName(), Value: value})
	}
	return out
}

// TestImportUsers begins a cluster with users. Clients log in with their passwords at once, at each node. The
// users can be saved again as they were, and their passwords do not stay in the record of the import.
func TestImportUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		saved := savedUsers(t)
		ms := machines(t, 3)
		for _, m := range ms {
			if _, err := Import(t.Context(), m.cfg, pastOf{revision: 40, auth: saved}, nil); err != nil {
				t.Fatal(err)
			}
		}
		for _, m := range ms {
			m.start()
		}
		for _, m := range ms {
			m.ready(10 * time.Second)
			c := m.n.users.Copy()
			if !c.Enabled() || auth.NewPasswords(4).Check(t.Context(), c, "", "root", "secret") != nil {
				t.Error("root cannot log in")
			}
			tokens, err := auth.NewTokens("simple", time.Minute, time.Now)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := tokens.Issue(c, "root"); err != nil {
				t.Errorf("no token: %v", err)
			}
			if got, err := m.n.users.Save(t.Context()); err != nil || !reflect.DeepEqual(got, saved) {
				t.Errorf("saved as %+v, not %+v: %v", got, saved, err)
			}
			record, _, err := m.n.data.GetNodeValue(bootstrap.HistoryName)
			if err != nil || len(record) == 0 || strings.Contains(string(record), "auth") {
				t.Errorf("the record of the import is %s: %v", record, err)
			}
		}
	})
}

// TestImportWithoutUsers: an import without users leaves the same record as that of earlier releases, and the
// same cluster id. So either can be started by the other.
func TestImportWithoutUsers(t *testing.T) {
	c := cluster(t, 1, 1)
	c.FS = vfs.NewMem()
	if _, err := Import(t.Context(), c, pastOf{revision: 40}, nil); err != nil {
		t.Fatal(err)
	}
	e, err := storage.Open(storage.Config{Dir: c.EngineDir(), FS: c.FS})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	const want = `{"id":"KAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=","revision":40,"floor":0,"cuts":null,` +
		`"cluster_id":8243438723418239936}`
	term := regexp.MustCompile(`"term":\d+,|,"flags":\{.*?\}`) // earlier releases ignore these
	if v, _, err := e.GetNodeValue(bootstrap.HistoryName); err != nil || term.ReplaceAllString(string(v), "") != want {
		t.Errorf("%s: %v", v, err)
	}
}

// TestImportDamagedUsers: an import fails at once if its users cannot be read.
func TestImportDamagedUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		saved := savedUsers(t)
		saved.Users[0].Value = []byte("?")
		_, err := Import(t.Context(), m.cfg, pastOf{revision: 40, auth: saved}, nil)
		wantError(t, err, `user "root" is corrupt; skip them with --without-auth`)
	})
}

// TestImportRefused: a node that joins gets its data from the cluster.
func TestImportRefused(t *testing.T) {
	c := cluster(t, 1, 1)
	c.FS = vfs.NewMem()
	c.InitialClusterState = ClusterExisting
	_, err := Import(t.Context(), c, pastOf{revision: 40}, nil)
	wantError(t, err, "is joining one that has data")
	c.InitialClusterState = ClusterNew
	if err := c.FS.MkdirAll("data/member/wal", 0o700); err != nil {
		t.Fatal(err)
	}
	_, err = Import(t.Context(), c, pastOf{revision: 40}, nil)
	wantError(t, err, "has the data of an etcd member")
}

// TestImportInShares: the ranges of an import are on the nodes of their shares. An earlier release would ignore
// the shares and assume other nodes, so it must not recognize the import as its own.
func TestImportInShares(t *testing.T) {
	c := cluster(t, 6, 1)
	c.FS, c.Replicas = vfs.NewMem(), 3
	for key := range byte(17) {
		c.InitialSplits = append(c.InitialSplits, []byte{3 + key})
	}
	result, err := Restore(t.Context(), c, pastOf{revision: 19}, nil)
	if err != nil {
		t.Fatal(err)
	}
	e, err := storage.Open(storage.Config{Dir: c.EngineDir(), FS: c.FS})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	h, err := bootstrap.LoadHistory(e)
	if err != nil {
		t.Fatal(err)
	}
	b, err := c.plan(h)
	if err != nil || b.Layout != h.Layout || result.Local == 0 || result.Local == len(b.Ranges)-2 {
		t.Fatalf("%+v, layouts %x and %x: %v", result, b.Layout, h.Layout, err)
	}
	view := e.View()
	defer view.Close()
	for _, d := range b.Ranges[2:] {
		_, local := d.On(b.Self)
		if n, err := view.Count(d.Span, 19); err != nil || local != (n == 1) {
			t.Errorf("%v has %d keys here: %v", d, n, err)
		}
	}
	h.Shares = nil
	if b, err := c.plan(h); err != nil || b.Layout == h.Layout {
		t.Errorf("without shares the layout is the same: %v", err)
	}
}
