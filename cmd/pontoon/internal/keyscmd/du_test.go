package keyscmd

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

func TestDirectorySums(t *testing.T) {
	keys := []string{"/", "//x/1", "/a", "/a/", "/a/1", "/a/b/1", "/a/b/2", "/a0/1", "b/1"}
	for _, tc := range []struct {
		depth, limit int
		want         string
	}{
		{0, 9, "omitted 0"},
		{1, 9, "/a/=4 //=1 /a0/=1 b/=1 omitted 0"},
		{2, 9, "/a/=4 /a/b/=2 //=1 //x/=1 /a0/=1 b/=1 omitted 0"},
		{2, 1, "/a/=4 omitted 5"},
	} {
		sums := &directorySums{depth: tc.depth, limit: tc.limit}
		for _, key := range keys {
			sums.add([]byte(key), 100)
			if len(sums.largest) > 2*tc.limit {
				t.Errorf("%+v: %d directories are in memory", tc, len(sums.largest))
			}
		}
		sums.finish()
		var got strings.Builder
		for _, dir := range sums.largest {
			fmt.Fprintf(&got, "%s=%d ", dir.prefix, dir.keys)
		}
		fmt.Fprint(&got, "omitted ", sums.omitted)
		if got.String() != tc.want || sums.total.keys != int64(len(keys)) {
			t.Errorf("%+v: got %s", tc, &got)
		}
		if sums.direct.keys != 2 || sums.direct.bytes != 203 {
			t.Errorf("%+v: got %+v in no directory, want the keys / and /a", tc, sums.direct)
		}
	}
}

func TestCommandsAcceptKeysOfTables(t *testing.T) {
	for _, key := range []string{"", "/a/", "é", "a b", `"a"`, `a\b`, "\x00\xff\n"} {
		if got, err := cli.ParseKey(keyText([]byte(key))); err != nil || !slices.Equal(got, []byte(key)) {
			t.Errorf("%q is printed as %s, which means %q: %v", key, keyText([]byte(key)), got, err)
		}
	}
}
