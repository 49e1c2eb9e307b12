package sim

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestEarlierReleases opens data directories of earlier releases. It compares what clients read with what
// they read then. The name of each folder in testdata is the commit that wrote it.
//
// An archive has three nodes, n0 to n2, and output of etcdctl: all keys (now.json), all keys at an older
// revision (past.json, past.rev), and a lease with its keys (lease.json).
func TestEarlierReleases(t *testing.T) {
	archives, err := filepath.Glob("testdata/*/*.tar.gz")
	if err != nil || len(archives) < 2 {
		t.Fatal(archives, err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(strings.TrimPrefix(archive, "testdata/"), ".tar.gz"), func(t *testing.T) {
			disks, seen := unpack(t, archive)
			bubble(t, func(t *testing.T) {
				c := New(t, Options{Nodes: len(disks), Disk: func(i int) *vfs.MemFS { return disks[i-1] }})
				for i := range disks {
					compareWithThen(t, c.Node(i+1), seen)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				if _, err := c.Node(1).KV().Put(ctx, &pb.PutRequest{Key: []byte("after/upgrade"), Value: []byte("1")}); err != nil {
					t.Error("a put after the upgrade:", err)
				}
			})
		})
	}
}

// These are the fields of etcdctl's JSON that describe data.
type (
	rangeThen struct {
		Kvs []struct {
			Key, Value     []byte
			CreateRevision int64 `json:"create_revision"`
			ModRevision    int64 `json:"mod_revision"`
			Version, Lease int64
		}
		Count int64
	}
	leaseThen struct {
		ID   int64
		Keys [][]byte
	}
)

func compareWithThen(t *testing.T, n *Node, seen map[string][]byte) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	past, err := strconv.ParseInt(strings.TrimSpace(string(seen["past.rev"])), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	for file, rev := range map[string]int64{"now.json": 0, "past.json": past} {
		var then rangeThen
		if err := json.Unmarshal(seen[file], &then); err != nil || len(then.Kvs) == 0 {
			t.Fatal(file, err)
		}
		now, err := n.KV().Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev})
		if err != nil {
			t.Fatal(file, err)
		}
		if now.Count != then.Count {
			t.Errorf("%s: %d keys, %d then", file, now.Count, then.Count)
		}
		for i, kv := range now.Kvs {
			old := then.Kvs[min(i, len(then.Kvs)-1)]
			if !bytes.Equal(kv.Key, old.Key) || !bytes.Equal(kv.Value, old.Value) || kv.CreateRevision != old.CreateRevision ||
				kv.ModRevision != old.ModRevision || kv.Version != old.Version || kv.Lease != old.Lease {
				t.Fatalf("%s: %v, then %+v", file, kv, old)
			}
		}
	}
	var then leaseThen
	if err := json.Unmarshal(seen["lease.json"], &then); err != nil || len(then.Keys) == 0 {
		t.Fatal("lease.json", err)
	}
	now, err := n.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: then.ID, Keys: true})
	if err != nil || now.TTL <= 0 || !reflect.DeepEqual(now.Keys, then.Keys) {
		t.Errorf("lease %x: %v, %v; then it had %q", then.ID, now, err, then.Keys)
	}
}

// unpack returns the disks of the nodes in an archive, and the other files. Each disk has its directory where
// the simulation expects it.
func unpack(t *testing.T, archive string) (disks []*vfs.MemFS, seen map[string][]byte) {
	t.Helper()
	raw, err := os.ReadFile(archive)
	if err != nil {
		t.Fatal(err)
	}
	gz, err := gzip.NewReader(bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		disks = append(disks, vfs.NewCrashableMem())
	}
	seen = map[string][]byte{}
	for r := tar.NewReader(gz); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return disks, seen
		}
		if err != nil {
			t.Fatal(err)
		}
		if h.Typeflag != tar.TypeReg {
			continue
		}
		data, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		name := path.Clean(h.Name)
		node, rest, ok := strings.Cut(name, "/")
		if !ok {
			seen[name] = data
			continue
		}
		i, err := strconv.Atoi(strings.TrimPrefix(node, "n"))
		if err != nil {
			t.Fatal(err)
		}
		write(t, disks[i], fmt.Sprintf("/n%d/%s", i+1, rest), data)
	}
}

// write writes a file to a disk and syncs it.
func write(t *testing.T, fs *vfs.MemFS, name string, data []byte) {
	t.Helper()
	if err := fs.MkdirAll(path.Dir(name), 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write(data); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}
