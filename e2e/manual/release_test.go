package manual

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

var listedPage = regexp.MustCompile(`(?m)^\t"([\w/-]+\.md)",$`)

// TestReleasedPages runs the latest release's manual against this build, because its procedures must keep working.
func TestReleasedPages(t *testing.T) {
	bin := binaryToTest(t)
	source, err := checkout.Export(checkout.Latest, t.TempDir())
	must(t, err)
	released := func(path string) string {
		text, err := os.ReadFile(filepath.Join(source, path))
		must(t, err)
		return string(text)
	}
	listed := listedPage.FindAllStringSubmatch(released("e2e/manual/page_test.go"), -1)
	if len(listed) == 0 {
		t.Fatalf("found no list of pages in release %s", checkout.Latest)
	}
	for _, m := range listed {
		page := m[1]
		t.Run(filepath.Base(page), func(t *testing.T) {
			old := runnable(released(page))
			if slices.Contains(pages, page) && beginsWith(runnable(read(t, page)), old) {
				t.Skip("TestPages runs the same blocks")
			}
			runPage(t, bin, checkout.Latest+":"+page, old)
		})
	}
}

// beginsWith reports whether a page starts with the given blocks. Each block depends on all earlier ones, so an equal
// block elsewhere on the page would prove nothing.
func beginsWith(page, prefix []block) bool {
	return len(page) >= len(prefix) && slices.EqualFunc(page[:len(prefix)], prefix, func(a, b block) bool {
		return a.script == b.script && slices.Equal(a.directives, b.directives)
	})
}

func TestChangedPagesAreNotSkipped(t *testing.T) {
	const a, b = "```sh\na\n```\n", "```sh\nb\n```\n"
	for page, same := range map[string]bool{
		"Other text.\n" + a + b:                  true,
		a + b + a:                                true,
		a + "<!-- manual: skip x -->\n" + a + b:  true,
		a:                                        false,
		b + a + b:                                false,
		a + "<!-- manual: skip x -->\n" + b:      false,
		a + "<!-- manual: run prepare -->\n" + b: false,
	} {
		if got := beginsWith(runnable(page), runnable(a+b)); got != same {
			t.Errorf("%q: got %t, want %t", page, got, same)
		}
	}
}
