package disks

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

var dirFlag = flag.String("disks.dir", "", "directory that keeps the loaded data between runs")

const (
	valueBytes = 1000
	dataRoot   = "/data" // has the nodes' directories
)

var (
	prefix, prefixEnd = []byte("/d/"), []byte("/d0")
	// hotKey is in a range of its own, under the same prefix as the cold keys.
	hotKey = []byte("/d/hot")
)

func key(i int) []byte { return fmt.Appendf(nil, "/d/%010d", i) }

func (s setup) anyKey() []byte { return key(rand.IntN(s.keys)) }

// keyIn returns a random key of a range, counted from 0.
func (s setup) keyIn(r int) []byte { return key(r*s.keys/s.ranges + rand.IntN(s.keys/s.ranges)) }

// fresh returns an absent key next to k.
func fresh(k []byte) []byte { return fmt.Appendf(k[:len(k):len(k)], "/%x", rand.Uint32()) }

func always(k []byte) func() []byte { return func() []byte { return k } }

var noise = func() []byte {
	b := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

// value returns a value that compresses to half of its size.
func value() []byte {
	v := make([]byte, valueBytes)
	copy(v[:valueBytes/2], noise[rand.IntN(len(noise)-valueBytes):])
	return v
}

// datasets has the results of dataset. The tests do not run in parallel.
var datasets = map[string]vfs.FS{}

// dataset returns the files of a stopped cluster that holds the keys. The caller must not modify them.
func (s setup) dataset(t *testing.T) vfs.FS {
	name := fmt.Sprintf("%d-%d-%d-%d%s", s.nodes, s.ranges, s.keys, s.loadMemTable, s.policy)
	if files := datasets[name]; files != nil {
		return files
	}
	files, dir := vfs.NewMem(), filepath.Join(*dirFlag, name)
	if _, err := os.Stat(dir); *dirFlag != "" && err == nil {
		must(t, errOf(vfs.Clone(vfs.Default, files, dir, dataRoot)))
	} else if s.loadInto(t, files); *dirFlag != "" {
		must(t, os.RemoveAll(dir+".tmp"))
		must(t, errOf(vfs.Clone(files, vfs.Default, dataRoot, dir+".tmp")))
		must(t, os.Rename(dir+".tmp", dir))
	}
	datasets[name] = files
	return files
}

// loadInto creates the keys in order, updates 3% of them at random, and compacts the history.
func (s setup) loadInto(t *testing.T, files vfs.FS) {
	loading := setup{nodes: s.nodes, ranges: s.ranges, keys: s.keys, policy: s.policy}
	loading.configure = func(_ int, cfg *node.Config) {
		cfg.MemTableBytes, cfg.CacheBytes = s.loadMemTable, 4*int64(s.loadMemTable)
	}
	loading.start(t, files, func(c *cluster) {
		next := -1
		for next+1 < s.keys {
			must(c.t, c.txn(min(125, s.keys-next-1), func(int) []byte { next++; return key(next) })(c.t.Context()))
		}
		c.succeed(c.closed(1, 0, s.keys*3/100/25, c.txn(25, c.keyIn)))
		must(c.t, c.put(always(hotKey))(c.t.Context()))
		c.compact()
		time.Sleep(30 * time.Second)
	})
	// A start flushes the WALs. Otherwise every test would pay for that, and for the compactions that follow.
	loading.start(t, files, func(*cluster) { time.Sleep(5 * time.Second) })
}
