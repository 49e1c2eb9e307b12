package lint

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	fencedBlock    = regexp.MustCompile("(?ms)^ *```.*?^ *```$")
	heading        = regexp.MustCompile(`(?m)^#+ (.*)$`)
	explicitAnchor = regexp.MustCompile(`<a id="([^"]+)">`)
	notInAnchor    = regexp.MustCompile(`<[^>]*>|[^\pL\pN _-]`)
	anchorLink     = regexp.MustCompile(`\]\(([^)#:]*)#([^)]*)\)`)
	anchorMention  = regexp.MustCompile(`\b(docs/[a-z/-]+\.md)#([a-z0-9-]+)`)
)

// releasedLinks are the links in the alert rules, dashboards and charts of the latest release and of this one, relative
// to docs. Operators keep those files during an upgrade, so the links must keep working.
var releasedLinks = []string{
	"deploy/adopting-etcd.md#standbys",
	"deploy/going-to-production.md",
	"deploy/kubernetes.md",
	"operate/monitoring.md",
	"operate/point-in-time-recovery.md#monitoring",
	"operate/rolling-upgrades-and-rollback.md#finish",
	"operate/scaling-and-membership.md#changing-the-cluster",
	"operate/troubleshooting.md#a-cluster-without-a-sequencer",
	"operate/troubleshooting.md#a-corrupt-table",
	"operate/troubleshooting.md#a-full-node",
	"operate/troubleshooting.md#a-slow-disk",
	"operate/troubleshooting.md#a-split-cluster",
	"operate/troubleshooting.md#a-stopped-replica",
	"operate/troubleshooting.md#connections",
	"operate/troubleshooting.md#late-leases",
	"operate/troubleshooting.md#late-watchers",
	"operate/troubleshooting.md#problems-that-a-node-reports",
	"operate/troubleshooting.md#ranges-without-a-leader",
	"operate/troubleshooting.md#replicas-that-differ",
	"operate/troubleshooting.md#stalled-watchers",
	"operate/troubleshooting.md#too-few-replicas",
	"operate/troubleshooting.md#transactions-in-doubt",
}

// anchors returns the anchors of a Markdown page, as GitHub derives them.
func anchors(text string) map[string]bool {
	text = fencedBlock.ReplaceAllString(text, "")
	found := map[string]bool{}
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		base := strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")
		name := base
		for i := 1; found[name]; i++ {
			name = fmt.Sprintf("%s-%d", base, i)
		}
		found[name] = true
	}
	for _, m := range explicitAnchor.FindAllStringSubmatch(text, -1) {
		found[m[1]] = true
	}
	return found
}

// TestAnchors checks links to sections: between pages, and from alert rules and source code.
func TestAnchors(t *testing.T) {
	t.Chdir(moduleRoot)
	pages := map[string]map[string]bool{}
	check := func(from, page, anchor string) {
		if filepath.Ext(page) != ".md" {
			return
		}
		if pages[page] == nil {
			text, _ := os.ReadFile(page) // a missing page has no anchors
			pages[page] = anchors(string(text))
		}
		if !pages[page][anchor] {
			t.Errorf("%s links to %s#%s, which does not exist", from, page, anchor)
		}
	}
	walk(t, func(path string) {
		ext := filepath.Ext(path)
		if !slices.Contains([]string{".md", ".go", ".yml", ".yaml", ".json", ".ts", ".tsx"}, ext) {
			return
		}
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if ext != ".md" {
			for _, m := range anchorMention.FindAllStringSubmatch(string(text), -1) {
				check(path, m[1], m[2])
			}
			return
		}
		for _, m := range anchorLink.FindAllStringSubmatch(string(text), -1) {
			if m[1] == "" {
				check(path, path, m[2])
			} else {
				check(path, filepath.Join(filepath.Dir(path), m[1]), m[2])
			}
		}
	})
	if len(pages) == 0 {
		t.Error("found no links to sections")
	}
	for _, link := range releasedLinks {
		page, anchor, _ := strings.Cut(link, "#")
		page = filepath.Join("docs", page)
		if _, err := os.Stat(page); err != nil {
			t.Errorf("a release links to %s, which does not exist: keep the page", page)
		} else if anchor != "" {
			check("a release", page, anchor)
		}
	}
}

var pageMention = regexp.MustCompile(`\bdocs/([a-z/-]+\.md(?:#[a-z0-9-]+)?)`)

// TestShippedLinksAreListed keeps releasedLinks complete: the links in deploy are those of the next release.
func TestShippedLinksAreListed(t *testing.T) {
	t.Chdir(moduleRoot)
	links := 0
	walk(t, func(path string) {
		if !strings.HasPrefix(filepath.ToSlash(path), "deploy/") {
			return
		}
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range pageMention.FindAllStringSubmatch(string(text), -1) {
			links++
			if !slices.Contains(releasedLinks, m[1]) {
				t.Errorf("%s links to %s: add it to releasedLinks", path, m[1])
			}
		}
	})
	if links == 0 {
		t.Error("found no links in deploy")
	}
}

var testLink = regexp.MustCompile(`\[(Test[A-Z]\w*)\]\(([^)]+)\)`)

// TestLinkedTests checks that the tests that the manual cites as evidence are in the files that it links to.
func TestLinkedTests(t *testing.T) {
	t.Chdir(moduleRoot)
	links := 0
	walk(t, func(path string) {
		if filepath.Ext(path) != ".md" {
			return
		}
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range testLink.FindAllStringSubmatch(string(text), -1) {
			links++
			code, _ := os.ReadFile(filepath.Join(filepath.Dir(path), m[2])) // a missing file has no tests
			if !strings.Contains(string(code), "\nfunc "+m[1]+"(") {
				t.Errorf("%s cites %s, which is not in %s", path, m[1], m[2])
			}
		}
	})
	if links == 0 {
		t.Error("found no links to tests")
	}
}
