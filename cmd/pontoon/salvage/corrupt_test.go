package salvage

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// flipInWAL flips a bit at the first occurrence of a text in a node's WAL.
func flipInWAL(t *testing.T, disk vfs.FS, dir, text string) {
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
		found := at >= 0 && strings.HasSuffix(name, ".log")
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
	t.Fatalf("%q is in no WAL", text)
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
					flipInWAL(t, c.disk, "/n1/data", "late value")
				case "placement MANIFEST":
					err = c.disk.Remove("/n1/placement/MANIFEST-000001")
				default:
					err = c.disk.RemoveAll("/n1/placement")
				}
				if err != nil {
					t.Fatal(err)
				}
				s, file, err := save(Options{FS: c.disk, Dirs: []string{"/n1"}, Partial: what != "WAL"})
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
