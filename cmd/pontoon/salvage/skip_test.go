package salvage

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
)

// TestLaggingMemberSkipsAhead: a minority cannot know how far the others went, even if it drops no write. A majority knows,
// and so does a single member, so they keep their history.
func TestLaggingMemberSkipsAhead(t *testing.T) {
	for name, tc := range map[string]struct {
		members, left int
		skips         bool
	}{
		"one of three": {3, 1, true},
		"two of three": {3, 2, false},
		"one of one":   {1, 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := start(t, tc.members)
				c.put(t, "k1", "kept")
				time.Sleep(5 * time.Second) // every replica can prove that it has the write
				o := Options{FS: c.crash()}
				for i := range tc.left {
					o.Dirs = append(o.Dirs, dirOf(i))
				}
				survey, file, err := save(o)
				if err != nil || survey.Rewound != nil || !bytes.Contains(file, []byte("kept")) {
					t.Fatalf("want a file with the write and no rewind: %+v, %v", survey, err)
				}
				db, err := etcdfile.Open(bytes.NewReader(file), int64(len(file)))
				if err != nil {
					t.Fatal(err)
				}
				content, err := db.Content()
				if err != nil {
					t.Fatal(err)
				}
				skipped := content.Last >= jump.Restore // the bubble's clock is before the line
				compacted := content.Finished == content.Last
				if skipped != tc.skips || compacted != tc.skips {
					t.Errorf("the file is at revision %d, and compacted at %d; want a skip: %v", content.Last, content.Finished, tc.skips)
				}
			})
		})
	}
}
