package manual

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const root = "../.."

// pages are the README, the tutorials and the operator pages. The slowest come first, because they run in parallel.
var pages = []string{
	"docs/tutorials/grow-a-cluster.md",
	"docs/operate/scaling-and-membership.md",
	"docs/operate/backup-and-disaster-recovery.md",
	"docs/operate/debugging.md",
	"README.md",
	"docs/tutorials/restore-a-prefix.md",
	"docs/tutorials/build-a-job-queue.md",
	"docs/operate/troubleshooting.md",
	"docs/operate/point-in-time-recovery.md",
	"docs/develop/client-api.md",
	"docs/operate/audit-log.md",
	"docs/develop/go-client-option.md",
	"docs/develop/embedding.md",
	"docs/deploy/going-to-production.md",
	"docs/deploy/bootstrapping.md",
	"docs/develop/guarantees.md",
	"docs/operate/finding-hot-spots.md",
	"docs/deploy/migrating-from-etcd.md",
	"docs/deploy/adopting-etcd.md",
	"docs/operate/exporting-a-tenant.md",
	"docs/deploy/installation.md",
	"docs/deploy/kubernetes.md",
	"docs/operate/volume-snapshots.md",
	"docs/operate/bulk-data.md",
	"docs/operate/maintenance.md",
	"docs/operate/monitoring.md",
	"docs/deploy/production-deployment.md",
	"docs/operate/hosting-control-planes.md",
	"docs/operate/tenants.md",
	"docs/operate/quotas-and-rate-limits.md",
	"docs/deploy/tls-authentication-and-rbac.md",
	"docs/operate/cluster-health.md",
	"docs/operate/rolling-upgrades-and-rollback.md",
}

// block is a fenced shell script and the directives in front of it.
type block struct {
	line       int
	script     string
	directives []string
}

// directive returns the argument of the named directive.
func (b block) directive(name string) (arg string, ok bool) {
	for _, d := range b.directives {
		if verb, arg, _ := strings.Cut(d, " "); verb == name {
			return arg, true
		}
	}
	return "", false
}

var shellBlock = regexp.MustCompile("(?ms)(?:<!-- manual: ([^\n]*) -->\\s*)?^ *```sh\n(.*?)^ *```$")

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func blocks(text string) (out []block) {
	for _, m := range shellBlock.FindAllStringSubmatchIndex(text, -1) {
		b := block{line: strings.Count(text[:m[4]], "\n"), script: text[m[4]:m[5]]}
		if m[2] >= 0 {
			b.directives = strings.Split(text[m[2]:m[3]], " | ")
		}
		out = append(out, b)
	}
	return out
}

var (
	invocation = regexp.MustCompile("(?m)(?:^ *|`|\\$ |-- )pontoon ([a-z][^`#|\n]*)")
	longFlag   = regexp.MustCompile(`(?:^| )(--[a-z-]+)`)
)

// TestCommandsExist checks every pontoon command line against the generated reference. This covers the blocks
// that TestPages skips, and commands in running text.
func TestCommandsExist(t *testing.T) {
	sections := map[string]string{}
	for section := range strings.SplitSeq(read(t, "docs/reference/cli.md"), "\n## ") {
		title, body, _ := strings.Cut(section, "\n")
		sections[strings.TrimPrefix(title, "pontoon ")] = body
	}
	sections["server"] += read(t, "docs/reference/configuration.md")
	sections["completion"] = "no flags" // cobra's own command
	checked := 0
	for _, page := range pages {
		for _, m := range invocation.FindAllStringSubmatch(strings.ReplaceAll(read(t, page), "\\\n", " "), -1) {
			checked++
			section := sectionOf(sections, strings.Fields(m[1]))
			if section == "" {
				t.Errorf("%s: unknown command: pontoon %s", page, m[1])
				continue
			}
			if strings.Contains(section, "#connection-flags") {
				section += sections["Connection flags"]
			}
			for _, f := range longFlag.FindAllStringSubmatch(m[1], -1) {
				if f[1] != "--help" && !strings.Contains(section, f[1]+" ") && !strings.Contains(section, f[1]+"`") {
					t.Errorf("%s: unknown flag %s: pontoon %s", page, f[1], m[1])
				}
			}
		}
	}
	if checked == 0 {
		t.Error("found no commands")
	}
}

// sectionOf returns the reference for the longest command that begins a command line. It returns "" if there is no such
// command, or if the next word should have been a subcommand.
func sectionOf(sections map[string]string, words []string) string {
	for n := len(words); n > 0; n-- {
		command := strings.Join(words[:n], " ")
		if sections[command] == "" {
			continue
		}
		for title := range sections {
			if n < len(words) && !strings.HasPrefix(words[n], "-") && strings.HasPrefix(title, command+" ") {
				return ""
			}
		}
		return sections[command]
	}
	return ""
}

// TestShippedSettings: the file for systemd has every setting of a production node, at least as a comment.
func TestShippedSettings(t *testing.T) {
	shipped := read(t, "deploy/systemd/pontoon.env")
	settings := regexp.MustCompile(`(?m)^PONTOON_\w+=`).FindAllString(read(t, "docs/deploy/going-to-production.md"), -1)
	if len(settings) == 0 {
		t.Error("found no settings")
	}
	for _, setting := range settings {
		if !strings.Contains(shipped, setting) {
			t.Errorf("pontoon.env lacks %s", setting)
		}
	}
}

// TestSearchTerms checks that the words which operators search for lead to the right page.
func TestSearchTerms(t *testing.T) {
	for term, page := range map[string]string{
		"troubleshooting":    "operate/troubleshooting",
		"rolling upgrade":    "operate/rolling-upgrades-and-rollback",
		"disaster recovery":  "operate/backup-and-disaster-recovery",
		"point-in-time":      "operate/point-in-time-recovery",
		"RBAC":               "deploy/tls-authentication-and-rbac",
		"mTLS":               "deploy/tls-authentication-and-rbac",
		"rebalancing":        "operate/rebalancing",
		"replication factor": "operate/rebalancing",
		"under-replicated":   "operate/troubleshooting",
		"consistency":        "develop/guarantees",
		"sizing":             "deploy/production-deployment",
		"tuning":             "deploy/production-deployment",
		"rate limit":         "operate/quotas-and-rate-limits",
		"lag":                "operate/troubleshooting",
		"unreachable":        "operate/troubleshooting",
	} {
		word := regexp.MustCompile(`(?i)\b` + term)
		if !word.MatchString(read(t, "docs/"+page+".md")) {
			t.Errorf("%s.md does not mention %q", page, term)
		}
		if !slices.ContainsFunc(strings.Split(read(t, "docs/README.md"), "\n"), func(row string) bool {
			return word.MatchString(row) && strings.Contains(row, "("+page+".md)")
		}) {
			t.Errorf("the index does not lead from %q to %s.md", term, page)
		}
	}
}
