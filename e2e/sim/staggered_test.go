package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// volumeSet has one image of each node's directory.
type volumeSet struct {
	fs   *vfs.MemFS
	dirs []string
}

// add takes the image of a node, as a volume snapshot of a frozen file system does.
func (s *volumeSet) add(t *testing.T, n *Node) {
	n.mu.Lock()
	image := n.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))})
	n.mu.Unlock()
	dir := fmt.Sprintf("/n%d", n.member)
	if _, err := vfs.Clone(image, s.fs, dir, dir); err != nil {
		t.Fatal(err)
	}
	s.dirs = append(s.dirs, dir)
}

// rewind salvages the images, and returns the keys in the file. It checks that they have their leases. It returns no
// survey if salvage refuses, because the revision is compacted.
func (s *volumeSet) rewind(t *testing.T) (survey *salvage.Survey, keys map[string]string) {
	var file bytes.Buffer
	err := salvage.Save(t.Context(), salvage.Options{
		FS: s.fs, Dirs: s.dirs, Rewind: salvage.RewindAlways, Partial: true, WithoutAuth: true,
		Confirm: func(s *salvage.Survey) error { survey = s; return nil },
	}, func(s *backup.Snapshot) error { _, err := s.WriteTo(&file); return err })
	if errors.Is(err, salvage.ErrCompacted) {
		t.Logf("salvage refuses: %v", err)
		return nil, nil
	}
	if err != nil {
		t.Fatal(err)
	}
	db, err := etcdfile.Open(bytes.NewReader(file.Bytes()), int64(file.Len()))
	if err != nil {
		t.Fatal(err)
	}
	content, err := db.Content()
	if err != nil {
		t.Fatal(err)
	}
	keys, leases := map[string]string{}, map[int64]bool{0: true}
	for _, l := range content.Leases {
		leases[l.ID] = true
	}
	err = db.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		if !r.Tombstone {
			keys[string(kv.Key)] = fmt.Sprintf("%s %d %x", kv.Value, kv.Mod, kv.Lease)
		}
		if !leases[kv.Lease] {
			return fmt.Errorf("%s lacks its lease", kv.Key)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return survey, keys
}

// holdLocks attaches keys of two ranges to one lease after another, and revokes each.
func holdLocks(ctx context.Context, n *Node) {
	for id := int64(1); ctx.Err() == nil; id++ { // requests may fail: the cluster's history is the oracle
		_, _ = n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 5})
		for _, k := range []int{0, Keys / 2} {
			_, _ = n.KV().Put(ctx, &pb.PutRequest{Key: []byte(Key(k)), Lease: id})
			time.Sleep(100 * time.Millisecond)
		}
		_, _ = n.Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
	}
}

// TestRewindStaggeredVolumes takes images at different moments, under a bank load, while ranges split, merge and move.
// Salvage must write the keys that the cluster had at one revision, which its idle ranges must not hold back.
func TestRewindStaggeredVolumes(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		c := New(t, Options{Seed: seed, Nodes: []int{3, 7}[seed%2]})
		defer c.Close()
		c.AwaitReady(ProgressWithin)
		list := func(rev int64) (resp *pb.RangeResponse) {
			c.Eventually(ProgressWithin, "a list", func() (err error) {
				resp, err = c.Node(1).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev})
				return err
			})
			return resp
		}
		bank := c.OpenBank(BankOptions{Prefix: "b", Clients: 3, Readers: -1, Think: 60 * time.Millisecond})
		ctx, cancel := context.WithCancel(t.Context())
		var locks sync.WaitGroup
		locks.Go(func() { holdLocks(ctx, c.Node(2)) })
		stopChurn := c.Churn(1)
		time.Sleep(time.Second)
		early, err := c.Node(1).KV().Put(ctx, &pb.PutRequest{Key: []byte("early")})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		var sets []*volumeSet
		for _, gap := range []time.Duration{time.Millisecond, 50 * time.Millisecond, time.Second} {
			s := &volumeSet{fs: vfs.NewMem()}
			for _, i := range rng.Perm(c.Size()) {
				time.Sleep(time.Duration(rng.Int64N(int64(2 * gap))))
				s.add(t, c.Node(i+1))
			}
			sets = append(sets, s)
		}
		stopChurn()
		cancel()
		locks.Wait()
		bank.CloseBank()
		for _, s := range sets {
			survey, got := s.rewind(t)
			if survey == nil {
				t.Fatal("salvage has refused, although nothing was compacted")
			}
			r, want := survey.Rewound, map[string]string{}
			t.Logf("rewound from %d to %d; lost: %v; %s; %s", r.Newest, r.Revision, survey.Lost, survey.Mixed, strings.Join(r.Caveats, "; "))
			for _, kv := range list(int64(r.Revision)).Kvs {
				want[string(kv.Key)] = fmt.Sprintf("%s %d %x", kv.Value, kv.ModRevision, kv.Lease)
				for _, moved := range survey.Lost { // from nodes that were copied later to nodes that were copied earlier
					if moved.Contains(ids.UserKey(kv.Key)) {
						delete(want, string(kv.Key))
					}
				}
			}
			if !reflect.DeepEqual(got, want) || int64(r.Revision) < early.Header.Revision {
				t.Errorf("%+v, want revision %d or later:\n got %v\nwant %v", r, early.Header.Revision, got, want)
			}
		}
	})
}
