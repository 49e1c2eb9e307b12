package migrate_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func walOf(m *machine) string {
	return filepath.Join(etcddir.In(m.Dir, "").Member, "wal", "0000000000000000-0000000000000000.wal")
}

func corruptWAL(t *testing.T, m *machine) {
	data, err := os.ReadFile(walOf(m))
	check(t, err, os.WriteFile(walOf(m), bytes.Replace(data, []byte("key-"), []byte("kex-"), 1), 0o600))
}

// TestAllRefuse: if one member objects, a quorum that agrees does not serve either, and each member says why.
func TestAllRefuse(t *testing.T) {
	t.Parallel()
	h := history{stored: 5, logged: 5}
	for want, damage := range map[string]func(t *testing.T, ms []*machine){
		"corrupt WAL": func(t *testing.T, ms []*machine) { corruptWAL(t, ms[2]) },
		"depends on the etcd release": func(t *testing.T, ms []*machine) {
			history{stored: 5, logged: 5, ambiguous: true}.write(t, ms[2], ms)
		},
		"--wal-dir": func(t *testing.T, ms []*machine) { check(t, os.Remove(walOf(ms[2]))) },
		"not an etcd database": func(t *testing.T, ms []*machine) {
			check(t, os.Truncate(etcddir.In(ms[2].Dir, "").DB(), 10))
		},
		"db: no such file": func(t *testing.T, ms []*machine) { check(t, os.Remove(etcddir.In(ms[2].Dir, "").DB())) },
		"different memberships": func(t *testing.T, ms []*machine) {
			learner := *ms[1]
			learner.Learner = true
			h.write(t, ms[2], []*machine{ms[0], &learner, ms[2]})
		},
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			ms := machines(t, 3)
			for _, m := range ms {
				h.write(t, m, ms)
			}
			damage(t, ms)
			wantRefusal(t, ms, want)
		})
	}
}

// wantRefusal starts the members, and waits until all have refused. The last one starts first, and the others follow
// once it listens, so that a busy machine does not make it a late member.
func wantRefusal(t *testing.T, ms []*machine, want string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var all []*observer.ObservedLogs
	await := func(logs *observer.ObservedLogs, text string) {
		says := func(e observer.LoggedEntry) bool {
			return strings.Contains(fmt.Sprint(e.Message, e.ContextMap()), text)
		}
		for ; logs.Filter(says).Len() == 0; time.Sleep(10 * time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("no %q in %v", text, logs.All())
			}
		}
	}
	for _, m := range slices.Backward(ms) {
		core, logs := observer.New(zap.InfoLevel)
		c, before := m.config(), etcdFiles(t, m)
		c.Logger = zap.New(core)
		if m != ms[0] {
			c.InitialCluster = append(c.InitialCluster, node.Member{Name: ms[0].Name, PeerURLs: ms[0].PeerURLs})
		}
		wg.Go(func() {
			n, err := launch(ctx, c)
			if stop(n); ctx.Err() == nil || logs.FilterMessageSnippet("agree on the state").Len() > 0 {
				t.Errorf("%s does not keep refusing: %v", m.Name, err)
				cancel()
			}
			if etcdFiles(t, m) != before {
				t.Errorf("%s has changed etcd's files", m.Name)
			}
		})
		await(logs, "migrating etcd's data")
		all = append(all, logs)
	}
	for _, logs := range all {
		await(logs, want)
		await(logs, "refusing to migrate")
	}
}

// TestUnreadableLateMember: once a quorum serves, a member cannot object any more, and takes its state.
func TestUnreadableLateMember(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ms, h := machines(t, 3), history{stored: 5, logged: 5}
	for _, m := range ms {
		h.write(t, m, ms)
	}
	corruptWAL(t, ms[2])
	start(t, nil, ms[:2]...)
	h.verify(t, ms[2], read(t, start(t, nil, ms[2])[0]))
}

// TestUnreadableSoleMember: with nobody to tell, the node exits.
func TestUnreadableSoleMember(t *testing.T) {
	t.Parallel()
	ms := machines(t, 1)
	history{stored: 5, logged: 5, ambiguous: true}.write(t, ms[0], ms)
	wantRejection(t, ms[0], "depends on the etcd release", "stop it with SIGTERM")
	check(t, os.Remove(etcddir.In(ms[0].Dir, "").DB()))
	wantRejection(t, ms[0], "db: no such file", "restore a snapshot")
}
