package salvage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// flipInFile flips a bit at the first occurrence of a text in a file whose name has a suffix.
func flipInFile(t *testing.T, disk vfs.FS, dir, suffix, text string) {
	t.Helper()
	names, err := disk.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range slices.Sorted(slices.Values(names)) {
		f, err := disk.OpenReadWrite(disk.PathJoin(dir, name), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(f)
		at := bytes.Index(content, []byte(text))
		found := at >= 0 && strings.HasSuffix(name, suffix)
		if found && err == nil {
			_, err = f.WriteAt([]byte{content[at] ^ 1}, int64(at))
		}
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		if found {
			return
		}
	}
	t.Fatalf("%q is in no %s file", text, suffix)
}

// TestCorruptOnlyCopy salvages a cluster of one. The file has what precedes the damage, and the survey does
// not promise more.
func TestCorruptOnlyCopy(t *testing.T) {
	for what, want := range map[string]struct{ damage, late bool }{
		"WAL": {true, false}, "placement MANIFEST": {true, true}, "no placement": {false, true},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := start(t, 1)
				c.put(t, "k1", "early value")
				time.Sleep(time.Second)
				c.put(t, "k2", "late value")
				c.close()
				var err error
				switch what {
				case "WAL":
					flipInFile(t, c.disk, "/n1/data", ".log", "late value")
				case "placement MANIFEST":
					err = c.disk.Remove("/n1/placement/MANIFEST-000001")
				default:
					err = c.disk.RemoveAll("/n1/placement")
				}
				if err != nil {
					t.Fatal(err)
				}
				s, file, err := save(Options{FS: c.disk, Dirs: []string{"/n1"}, Partial: what != "WAL", WithoutAuth: what != "WAL"})
				if err != nil {
					t.Fatal(err)
				}
				if !bytes.Contains(file, []byte("early value")) || bytes.Contains(file, []byte("late value")) != want.late {
					t.Errorf("the file has other keys; %+v", s)
				}
				if (len(s.Damage) > 0) != want.damage || s.Ranges[0].Whole() == want.damage {
					t.Errorf("%+v", s)
				}
			})
		})
	}
}

// TestCorruptSeparatedValue: values of 1 KB are in blob files. Salvage saves them whole, and never passes on a corrupt one.
func TestCorruptSeparatedValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 1)
		time.Sleep(time.Minute) // until the cluster has enabled its features
		random := rand.NewChaCha8([32]byte{})
		values := make([][]byte, 50)
		for i := range values {
			values[i] = make([]byte, 1000)
			_, _ = random.Read(values[i]) // it never fails
			c.put(t, fmt.Sprint("k", i), string(values[i]))
		}
		if _, err := c.nodes[0].Maintenance().Defragment(auth.AsNode(t.Context()), &pb.DefragmentRequest{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // until the replaced files are deleted
		c.close()

		options := Options{FS: c.disk, Dirs: []string{"/n1"}}
		_, file, err := save(options)
		if err != nil {
			t.Fatal(err)
		}
		for i, value := range values {
			if !bytes.Contains(file, value) {
				t.Fatalf("the file lacks value %d", i)
			}
		}

		flipInFile(t, c.disk, "/n1/data", ".blob", string(values[25][100:132]))
		if _, _, err := save(options); err == nil || !strings.Contains(err.Error(), "corrupt") {
			t.Errorf("got %v, want an error that names the corruption", err)
		}
	})
}
