package manual

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

var listedPage = regexp.MustCompile(`(?m)^\t"([\w/-]+\.md)",$`)

// upgradeNotes has the steps for an upgrade from the latest release to this one.
const upgradeNotes = "docs/releases/upgrading-to-0.10.0.md"

// breaks lists what the latest release's manual shows and this release deliberately rejects. Empty it after a release.
var breaks = []struct {
	text        []string // is deleted from the released Go pages
	upgradeStep string   // is in upgradeNotes
}{}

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
	t.Run("Go examples", func(t *testing.T) {
		t.Parallel()
		text := withoutBreaks(t, joinGoPages(released))
		checkNames(t, text)
		runExamples(t, text)
	})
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

// withoutBreaks applies the upgrade steps of the deliberate breaks to the text of released pages.
func withoutBreaks(t *testing.T, text string) string {
	notes := read(t, upgradeNotes)
	for _, b := range breaks {
		if !strings.Contains(notes, b.upgradeStep) {
			t.Errorf("%s lacks the step %q", upgradeNotes, b.upgradeStep)
		}
		for _, broken := range b.text {
			if !strings.Contains(text, broken) {
				t.Errorf("release %s does not show %s: remove it from breaks", checkout.Latest, broken)
			}
			text = strings.ReplaceAll(text, broken, "")
		}
	}
	return text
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
