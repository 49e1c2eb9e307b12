package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pastLife is a history of keys with several versions each, of which some belong to a lease of 20 seconds.
type pastLife struct{ keys, versions int }

const (
	pastLease = 4711
	pastFloor = 50
)

func (p pastLife) revision() int64 { return 1 + int64(p.keys*p.versions) }

func (p pastLife) key(i int) string { return fmt.Sprintf("past/%04d", i) }

func (p pastLife) leased(i int) bool { return i%10 == 0 }

func (p pastLife) Header() restore.Header {
	return restore.Header{
		ID: [32]byte{1}, Revision: ids.Revision(p.revision()), Floor: pastFloor, Bytes: 1 << 20,
		Leases: []restore.Lease{{ID: pastLease, TTL: 20}},
	}
}

func (p pastLife) Versions(_ context.Context, fn func(*restore.Version) error) error {
	r := ids.Revision(1)
	for n := range p.versions {
		for i := range p.keys {
			r++
			v := restore.Version{Key: []byte(p.key(i))}
			v.Mod, v.Create, v.Version.Version, v.Value = r, ids.Revision(i+2), int64(n+1), fmt.Append(nil, r)
			if p.leased(i) {
				v.Lease = pastLease
			}
			if err := fn(&v); err != nil {
				return err
			}
		}
	}
	return nil
}

// importPast returns the disk of a node. The first three have a past life.
func importPast(t *testing.T, i int, p pastLife) *vfs.MemFS {
	if i > 3 {
		return vfs.NewCrashableMem()
	}
	return importOn(t, i, p, [][]byte{[]byte(p.key(p.keys / 3)), []byte(p.key(p.keys / 2))})
}

// importOn returns the disk of one of three nodes after an import.
func importOn(t *testing.T, i int, from restore.Source, splits [][]byte) *vfs.MemFS {
	fs := vfs.NewCrashableMem()
	cfg := node.Default()
	for k := 1; k <= 3; k++ {
		m := node.Member{Name: fmt.Sprintf("n%d", k), PeerURLs: []string{peerURL(k)}}
		cfg.InitialCluster = append(cfg.InitialCluster, m)
	}
	cfg.Name, cfg.DataDir = fmt.Sprintf("n%d", i), fmt.Sprintf("/n%d", i)
	cfg.AdvertisePeerURLs, cfg.FS = parseURL(peerURL(i)), fs
	cfg.InitialSplits = splits
	if _, err := node.Import(t.Context(), &cfg, from, nil); err != nil {
		t.Fatal(err)
	}
	return fs
}

// TestImported starts three nodes that have imported the same past. Keys have their old revisions, and the
// lease ends with its keys. A node loses power, and a fourth one takes over replicas.
//
//longtest:quick
func TestImported(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		p := pastLife{keys: 300, versions: 5}
		c := New(t, Options{
			Seed: seed, Splits: -1, Disk: func(i int) *vfs.MemFS { return importPast(t, i, p) },
			Configure: func(i int, cfg *node.Config) {
				if i <= 3 {
					cfg.InitialSplits = [][]byte{[]byte(p.key(p.keys / 3)), []byte(p.key(p.keys / 2))}
				}
			},
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		read := func(i int, rev int64) *pb.RangeResponse {
			t.Helper()
			all := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev}
			resp, err := c.Node(i).KV().Range(ctx, all)
			if err != nil {
				t.Fatal(err)
			}
			return resp
		}
		for i := 1; i <= 3; i++ {
			if r := read(i, 0); int(r.Count) != p.keys || r.Header.Revision != p.revision() {
				t.Errorf("node %d has %d keys at %d, not %d at %d",
					i, r.Count, r.Header.Revision, p.keys, p.revision())
			}
			r := read(i, 700)
			for k, kv := range r.Kvs {
				if kv.CreateRevision != int64(k+2) || string(kv.Value) != fmt.Sprint(kv.ModRevision) ||
					kv.ModRevision > 700 || kv.ModRevision <= 400 {
					t.Fatalf("node %d at revision 700: %v", i, kv)
				}
			}
			_, err := c.Node(i).KV().Range(ctx, &pb.RangeRequest{Key: []byte("a"), Revision: pastFloor - 1})
			if status.Code(err) != codes.OutOfRange {
				t.Errorf("a read below the floor: %v", err)
			}
		}
		put, err := c.Node(2).KV().Put(ctx, &pb.PutRequest{Key: []byte("new"), Value: []byte("1")})
		if err != nil || put.Header.Revision != p.revision()+1 {
			t.Errorf("the first write: %v %v", put, err)
		}
		c.compareReplicas(2)
		c.PowerOff(3)
		c.Restart(3)
		c.Join()
		for k := range 3 {
			c.Move(1, p.key(k*p.keys/3), seed)
		}
		time.Sleep(30 * time.Second)
		left := p.keys + 1
		for i := range p.keys {
			if p.leased(i) {
				left--
			}
		}
		for i := 1; i <= 4; i++ {
			if r := read(i, 0); int(r.Count) != left {
				t.Errorf("node %d has %d keys after the lease has ended, not %d", i, r.Count, left)
			}
		}
		c.compareReplicas(4)
	})
}
