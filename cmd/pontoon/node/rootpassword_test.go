package node

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// setRootPassword sets --initial-root-password-file.
func (m *machine) setRootPassword(text string) {
	m.cfg.BcryptCost = 4
	m.cfg.InitialRootPasswordFile = writeTLSFile(m.t, filepath.Join(m.t.TempDir(), "password"), []byte(text))
}

// acceptsRoot reports whether auth is enabled, and root gets a token for a password.
func (m *machine) acceptsRoot(password string) bool {
	users := m.n.users.Copy()
	if auth.NewPasswords(4).Check(m.t.Context(), users, "", "root", password) != nil {
		return false
	}
	_, err := checked(m.cfg.tokens()).Issue(users, "root")
	return err == nil
}

func (m *machine) warnsOfDisabledAuth() bool {
	return slices.ContainsFunc(m.n.problems.List(), func(p *pontoonpb.NodeProblem) bool { return p.Kind == problem.AuthDisabled.Name })
}

func (m *machine) restart() {
	m.t.Helper()
	m.stop()
	m.start()
	m.ready(time.Minute)
}

// TestStartWithAuth bootstraps five nodes with three replicas and different passwords, and restarts some of them meanwhile.
// Whenever a node is ready, it has auth enabled, and all accept the same password.
func TestStartWithAuth(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rng, ms := rand.New(rand.NewPCG(seed, 0)), machines(t, 5)
				for _, m := range ms {
					m.cfg.Replicas = 3
					m.setRootPassword(m.cfg.Name + "\r\n")
					m.start()
				}
				winner := ""
				check := func(m *machine) {
					i := slices.IndexFunc(ms, func(of *machine) bool { return m.acceptsRoot(of.cfg.Name) })
					if i < 0 || winner != "" && winner != ms[i].cfg.Name {
						t.Fatalf("%s is ready with password %d, after %q", m.cfg.Name, i, winner)
					}
					winner = ms[i].cfg.Name
				}
				// The first registrations precede the proposals by a few milliseconds.
				for !slices.ContainsFunc(ms, func(m *machine) bool { return m.n.users.Copy() != nil }) {
					time.Sleep(time.Millisecond)
				}
				time.Sleep(time.Duration(rng.IntN(8)) * time.Millisecond)
				for i, m := range ms {
					if m.n.isReady() {
						check(m)
					}
					if i == 0 || rng.IntN(2) == 0 { // the first node leads the placement group
						m.stop()
						m.start()
					}
				}
				for _, m := range ms {
					m.ready(2 * time.Minute)
					check(m)
				}
			})
		})
	}
}

// TestNoOverviewBeforeAuth: the node waits for its peers, and has not read the users.
func TestNoOverviewBeforeAuth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 3)[0]
		m.setRootPassword("secret")
		m.listenInMemory()
		m.start()
		if code, body := m.request(http.MethodPost, "/pontoon/v1/overview"); code != http.StatusServiceUnavailable {
			t.Errorf("an anonymous client got %d %s", code, body)
		}
	})
}

// TestJoinWithOtherAuthFlag: the cluster's state counts, whatever the flag of a later node says.
func TestJoinWithOtherAuthFlag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 5)
		for _, m := range p.ms {
			m.cfg.InitialClusterToken = "secret"
			m.setRootPassword("first")
		}
		p.ms[3].cfg.InitialRootPasswordFile = ""
		p.ms[4].setRootPassword("later")
		p.startOnly(p.ms)
		for _, m := range p.ms {
			if !m.acceptsRoot("first") || m.warnsOfDisabledAuth() {
				t.Errorf("%s does not have the cluster's root", m.cfg.Name)
			}
		}
	})
}

// TestRejoinWithoutPasswordFile: the file may be deleted once the cluster runs. A listed node that loses its disk still rejoins.
func TestRejoinWithoutPasswordFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 3)
		for _, m := range p.ms {
			m.cfg.InitialClusterToken = "secret"
			m.setRootPassword("first")
		}
		p.startOnly(p.ms)
		m := p.ms[2]
		id := m.n.ID()
		p.stop(m)
		p.giveUp(id)
		m.cfg.FS = vfs.NewMem()
		m.cfg.InitialRootPasswordFile += ".deleted"
		if p.startOnly(p.ms[2:]); !m.acceptsRoot("first") {
			t.Error("the node does not have the cluster's root")
		}
	})
}

// TestBootstrapWithoutPasswordFile: a node that finds no cluster to join does need the file.
func TestBootstrapWithoutPasswordFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 3)
		m := p.ms[0]
		m.cfg.Join = m.cfg.Join[:1]
		m.cfg.InitialRootPasswordFile = filepath.Join(t.TempDir(), "missing")
		wantError(t, p.run(m), "check that the file exists")
	})
}

// TestAuthFlagsDiffer: a node whose initial state lacks auth would serve anyone. It must have another ID in its
// handshakes, which real transports reject.
func TestAuthFlagsDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		ms[0].start()
		without := ms[0].n.id.WireID()
		ms[0].stop()
		for _, m := range ms[1:] {
			m.setRootPassword("secret")
			m.start()
		}
		if ms[1].n.id.WireID() == without {
			t.Fatal("nodes with and without the flag accept each other")
		}
		ms[0].setRootPassword("secret")
		ms[0].restart()
		if !ms[0].acceptsRoot("secret") {
			t.Error("the corrected node has kept its first state")
		}
	})
}

// TestAuthFlagOnExistingCluster: the flag changes nothing, and needs no file.
func TestAuthFlagOnExistingCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open := machines(t, 1)[0]
		open.restart()
		if open.warnsOfDisabledAuth() {
			t.Error("a node without the flag warns")
		}
		open.setRootPassword("secret")
		if open.restart(); open.n.users.Copy().Enabled() || !open.warnsOfDisabledAuth() {
			t.Error("a new flag has enabled auth, or is ignored without a warning")
		}

		m := machines(t, 1)[0]
		m.setRootPassword("first")
		m.restart()
		m.setRootPassword("second")
		if m.restart(); !m.acceptsRoot("first") {
			t.Error("a restart has reset the password")
		}
		checked(m.n.users.Change(t.Context(), &pontoonpb.AuthCommand{Caller: &pontoonpb.AuthCaller{Internal: true}, Method: "AuthDisable"}))
		if err := os.Remove(m.cfg.InitialRootPasswordFile); err != nil {
			t.Fatal(err)
		}
		if m.restart(); m.n.users.Copy().Enabled() || !m.warnsOfDisabledAuth() {
			t.Error("a restart has enabled auth again, or does not warn")
		}
	})
}

func TestImportWithAuthFlag(t *testing.T) {
	enabled, disabled, rootless := savedUsers(t), savedUsers(t), savedUsers(t)
	disabled.Enabled, rootless.Enabled, rootless.Users = false, false, nil
	for name, tc := range map[string]struct {
		users    etcdfile.Auth
		password string // empty if the start fails
	}{
		"no users":      {password: "flag"},
		"only roles":    {rootless, "flag"},
		"auth enabled":  {enabled, "secret"},
		"auth disabled": {users: disabled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := machines(t, 1)[0]
				checked(Import(t.Context(), m.cfg, pastOf{revision: 40, auth: tc.users}, nil))
				m.setRootPassword("flag")
				if tc.password == "" {
					wantError(t, m.startError(), "the user root exists, but auth is disabled")
					m.cfg.InitialRootPasswordFile = ""
				}
				m.restart()
				if tc.password != "" && !m.acceptsRoot(tc.password) || len(m.n.users.Copy().Roles()) != len(tc.users.Roles) {
					t.Error("the cluster has the wrong root or roles")
				}
			})
		})
	}
}

// TestLateTokenKey: after an import with auth enabled, a node's proposal of a token key arrives once root has disabled auth.
func TestLateTokenKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		checked(Import(t.Context(), m.cfg, pastOf{revision: 40, auth: savedUsers(t)}, nil))
		m.restart()
		checked(m.n.users.Change(t.Context(), &pontoonpb.AuthCommand{Caller: &pontoonpb.AuthCaller{Internal: true}, Method: "AuthDisable"}))
		if err := m.n.client.AddTokenKey(t.Context()); err != nil {
			t.Fatal(err)
		}
		if checked(m.n.users.Save(t.Context())).Enabled {
			t.Error("the proposal has enabled auth again")
		}
	})
}

// TestAuthFlagAfterImportHasStarted: the initial state of the first start is still there, and has auth disabled.
func TestAuthFlagAfterImportHasStarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 3)[0]
		checked(Import(t.Context(), m.cfg, pastOf{revision: 40}, nil))
		m.start()
		m.stop()
		m.setRootPassword("secret")
		wantError(t, m.startError(), "--initial-root-password-file: was added or removed")
	})
}

func TestInvalidRootPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		for _, text := range []string{"", "\n", "two\nlines", strings.Repeat("x", 73)} {
			m.setRootPassword(text)
			wantError(t, m.startError(), "has no valid password")
		}
		m.cfg.InitialRootPasswordFile += ".missing"
		wantError(t, m.startError(), "check that the file exists")
	})
}
