package node

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

var (
	corruptionCases = flag.Int("corruption.cases", 60, "number of cases of TestCorruptDataDirectory")
	corruptionSeed  = flag.Uint64("corruption.seed", 0, "seed of TestCorruptDataDirectory (default: derived from TEST_FIRST_SEED)")
)

// image holds the files of a stopped node, by path.
type image map[string][]byte

func (im image) read(t *testing.T, disk vfs.FS, dir string) image {
	names, err := disk.List(dir)
	noError(t, err)
	for _, name := range names {
		name = path.Join(dir, name)
		info, err := disk.Stat(name)
		noError(t, err)
		if info.IsDir() {
			im.read(t, disk, name)
			continue
		}
		f, err := disk.Open(name)
		noError(t, err)
		im[name], err = io.ReadAll(f)
		noError(t, errors.Join(err, f.Close()))
	}
	return im
}

func (im image) disk(t *testing.T) vfs.FS {
	disk := vfs.NewMem()
	for name, content := range im {
		noError(t, disk.MkdirAll(path.Dir(name), 0o700))
		f, err := disk.Create(name, vfs.WriteCategoryUnspecified)
		noError(t, err)
		_, err = f.Write(slices.Clone(content))
		noError(t, errors.Join(err, f.Close()))
	}
	return disk
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// damage changes one file, or swaps two, and says what it did. other is the image of another node.
func (im image) damage(rnd *rand.Rand, other image) string {
	names := slices.Sorted(maps.Keys(im))
	name := names[rnd.IntN(len(names))]
	content := slices.Clone(im[name])
	at := rnd.IntN(max(len(content), 1))
	if rnd.IntN(2) == 0 { // Pebble is most forgiving near the end
		at = len(content) - 1 - at%200
	}
	switch kind := rnd.IntN(7); {
	case kind < 2 && len(content) > 0:
		content[at] ^= 1 << rnd.IntN(8)
		im[name] = content
		return fmt.Sprintf("flip %s at %d of %d", name, at, len(content))
	case kind == 2 && len(content) > 0:
		at *= min(rnd.IntN(4), 1)
		im[name] = content[:at]
		return fmt.Sprintf("truncate %s to %d of %d", name, at, len(content))
	case kind == 3:
		with := names[rnd.IntN(len(names))]
		im[name], im[with] = im[with], content
		return fmt.Sprintf("swap %s and %s", name, with)
	case kind == 4 && other[name] != nil:
		im[name] = other[name]
		return "take another node's " + name
	case kind == 5:
		delete(im, name)
		return "delete " + name
	}
	return im.damage(rnd, other)
}

// served returns the state that clients see, from both engines: keys, an earlier revision, leases and roles.
func served(n *Node, past int64) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	var state strings.Builder
	for _, rev := range []int64{0, past} {
		r, err := n.KV().Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev})
		if err != nil {
			return "", err
		}
		for _, kv := range r.Kvs {
			fmt.Fprintln(&state, string(kv.Key), kv.ModRevision, kv.Version, kv.Lease, string(kv.Value))
		}
	}
	lease, err := n.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true})
	if err != nil {
		return "", err
	}
	roles, err := n.Auth().RoleList(ctx, &pb.AuthRoleListRequest{})
	fmt.Fprintln(&state, lease.GrantedTTL, lease.Keys, roles.GetRoles())
	return state.String(), err
}

// stoppedNode is a cluster of one with data in the tables and the WALs of both engines.
type stoppedNode struct {
	images map[string]image // by the way it was stopped
	past   int64
	state  string
}

// newStoppedNode runs a workload. Other seeds give other values of the same sizes.
func newStoppedNode(t *testing.T, seed uint64) (s stoppedNode) {
	synctest.Test(t, func(t *testing.T) {
		m, disk, ctx := machines(t, 1)[0], vfs.NewCrashableMem(), t.Context()
		m.cfg.FS = disk
		startAll([]*machine{m})
		_, err := m.n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 3600})
		noError(t, err)
		values := rand.NewChaCha8([32]byte{byte(seed)})
		for round := range 3 {
			if round > 0 {
				noError(t, errors.Join(m.n.data.Flush(), m.n.placementEngine.Flush()))
			}
			_, err := m.n.Auth().RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: fmt.Sprint("role", seed, round)})
			noError(t, err)
			for i := range 30 {
				put := &pb.PutRequest{Key: fmt.Append(nil, "key", 20*round+i), Value: make([]byte, 1500), Lease: int64(i % 2 * 7)}
				_, _ = values.Read(put.Value)
				r, err := m.n.KV().Put(ctx, put)
				noError(t, err)
				if round == 0 {
					s.past = r.Header.Revision
				}
			}
		}
		synctest.Wait()
		killed := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
		s.state, err = served(m.n, s.past)
		noError(t, err)
		m.stop()
		s.images = map[string]image{
			"killed": image{}.read(t, killed, m.cfg.DataDir), "stopped": image{}.read(t, disk, m.cfg.DataDir),
		}
	})
	return s
}

// restart starts a node on an image. It fails the test unless the node serves the exact state, or reports
// corruption and then rejects the next start too.
func (s *stoppedNode) restart(t *testing.T, im image, what string) (rejected bool) {
	synctest.Test(t, func(t *testing.T) {
		m := machines(t, 1)[0]
		m.cfg.FS = im.disk(t)
		state, err := serveOnce(*m.cfg, s.past)
		if err == nil {
			if state != s.state {
				t.Errorf("%s: the node serves other data", what)
			}
			return
		}
		rejected = true
		for _, err := range []error{err, m.startError()} {
			if c := new(storage.CorruptError); !errors.As(err, &c) {
				t.Errorf("%s: want a CorruptError at this start and the next, got %v", what, err)
			}
		}
	})
	return rejected
}

func serveOnce(c Config, past int64) (state string, err error) {
	n, err := New(c)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, n.Close()) }()
	if err := n.Start(context.Background()); err != nil {
		return "", err
	}
	select {
	case <-n.Ready():
		return served(n, past)
	case err := <-n.Err():
		return "", err
	case <-time.After(time.Minute):
		return "", errors.New("the node neither serves nor fails")
	}
}

// TestCorruptDataDirectory flips, truncates, swaps or deletes any file of a stopped node.
//
//longtest:search -corruption.cases=100
func TestCorruptDataDirectory(t *testing.T) {
	longtest.Skip(t)
	seed := *corruptionSeed
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	t.Logf("-corruption.seed=%d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	node, other := newStoppedNode(t, 1), newStoppedNode(t, 2)
	for how, im := range node.images {
		if node.restart(t, im, how) {
			t.Fatalf("%s: the intact directory is rejected", how)
		}
	}
	rejected := 0
	for i := range *corruptionCases {
		how := []string{"killed", "stopped"}[i%2]
		im := maps.Clone(node.images[how])
		if node.restart(t, im, fmt.Sprintf("case %d, %s, %s", i, how, im.damage(rnd, other.images[how]))) {
			rejected++
		}
	}
	t.Logf("%d cases: %d rejected, the others served exactly", *corruptionCases, rejected)
}

// TestEnginesOfDifferentNodes replaces a whole engine, which is valid in itself.
func TestEnginesOfDifferentNodes(t *testing.T) {
	node, other := newStoppedNode(t, 1), newStoppedNode(t, 2)
	for _, dir := range []string{engineDir, placementDir} {
		for what, with := range map[string]image{"another node's": other.images["stopped"], "an empty": nil} {
			if dir == engineDir && with == nil {
				continue // clearUnfounded rejects that
			}
			inside := func(name string) bool { return path.Base(path.Dir(name)) == dir && path.Base(name) != "LOCK" }
			im := maps.Clone(node.images["stopped"])
			maps.DeleteFunc(im, func(name string, _ []byte) bool { return inside(name) })
			for name, content := range with {
				if inside(name) {
					im[name] = content
				}
			}
			if !node.restart(t, im, what+" "+dir) {
				t.Errorf("the node starts with %s %s/", what, dir)
			}
		}
	}
}
