package fsm

import (
	"archive/zip"
	"encoding/json"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// TestReleasedData opens the data directories that testdata/writer has created with each release.
func TestReleasedData(t *testing.T) {
	longtest.SlowUnderRace(t)
	archives, _ := filepath.Glob("testdata/*/*.zip")
	if len(archives) == 0 {
		t.Fatal("found no archives")
	}
	for _, name := range archives {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { checkArchive(t, name) })
		})
	}
}

func checkArchive(t *testing.T, name string) {
	c := &cluster{T: t, net: simnet.New(simnet.Options{Delay: time.Millisecond}), nodes: make([]*testNode, 5)}
	defer c.net.Close()
	archive, err := zip.OpenReader(name)
	c.ok(err)
	defer archive.Close()
	for id := NodeID(1); int(id) < len(c.nodes); id++ {
		n := &testNode{c: c, id: id, fs: storagetest.NewCrashFS(nil)}
		n.unpack(archive)
		c.ok(n.open())
		defer func() { c.ok(n.Close()) }()
		c.nodes[id] = n
	}
	var groups map[GroupID]struct {
		State  string
		Voters []NodeID
		Fenced NodeID
	}
	text, err := fs.ReadFile(archive, "groups.json")
	c.ok(err)
	c.ok(json.Unmarshal(text, &groups))
	c.equal(len(groups) >= 4, true) // since 0.5.0, there is also a recovered one

	c.ok(c.nodes[3].CreateGroup(2, []NodeID{1, 2, 3})) // must not revive the removed replica
	for id, want := range groups {
		c.equal(c.read(id), want.State)
		c.write(id, padded("a", 1<<20), "b") // replaces the release's checkpoint
	}
	time.Sleep(5 * time.Second)
	for _, n := range c.nodes[1:] {
		n.restart()
		for id, want := range groups {
			if n.id == want.Fenced {
				c.is(errOf(n.Propose(c.Context(), id, []byte("x"))), ErrFenced)
				continue
			}
			status, err := n.Status(id)
			if !slices.Contains(want.Voters, n.id) {
				c.is(err, ErrNoReplica)
				continue
			}
			c.ok(err)
			c.equal(fmt.Sprint(status.Voters), fmt.Sprint(want.Voters))
			c.equal(n.journal(id).String(), want.State+"ab")
		}
	}
}

// unpack copies the node's data directory from an archive.
func (n *testNode) unpack(archive fs.FS) {
	dir, err := fs.Sub(archive, fmt.Sprint("n", n.id))
	n.c.ok(err)
	n.c.ok(fs.WalkDir(dir, ".", func(name string, entry fs.DirEntry, err error) error {
		n.c.ok(err)
		if entry.IsDir() {
			return n.fs.MkdirAll(path.Join("data", name), 0o700)
		}
		data, err := fs.ReadFile(dir, name)
		n.c.ok(err)
		f, err := n.fs.Create(path.Join("data", name), vfs.WriteCategoryUnspecified)
		n.c.ok(err)
		n.c.ok(errOf(f.Write(data)))
		return f.Close()
	}))
}
