package salvage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestSaveBeforeRootHasPassword: a cluster that starts with auth enabled needs a quorum to store root's password.
func TestSaveBeforeRootHasPassword(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	for started, want := range map[int]error{1: errNeverServed, 3: nil} {
		synctest.Test(t, func(t *testing.T) {
			c := launch(t, vfs.NewCrashableMem(), 0, started, 3, func(c *node.Config) {
				c.BcryptCost = 4
				c.InitialRootPasswordFile = file
			})
			time.Sleep(bootstrap.Timeout + 10*time.Second)
			o := Options{FS: c.crash(), Dirs: []string{dirOf(0)}, Rewind: RewindToConsistent, Confirm: func(*Survey) error { return nil }}
			if err := Save(t.Context(), o, func(*backup.Snapshot) error { return nil }); !errors.Is(err, want) {
				t.Errorf("%d nodes have started: got %v, want %v", started, err, want)
			}
		})
	}
}
