package monitoring

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

// files are relative to the directory of a test.
const deployDir = "../../deploy/monitoring"

// ruleFile is a file of rules for Prometheus.
type ruleFile struct {
	Groups []struct {
		Rules []rule `json:"rules"`
	} `json:"groups"`
}

// rule is an alert or a recording.
type rule struct {
	Alert       string            `json:"alert"`
	Record      string            `json:"record"`
	Expr        string            `json:"expr"`
	Annotations map[string]string `json:"annotations"`
}

// ourRules returns the alerts and the recordings of rules.yml.
func ourRules(t *testing.T) (alerts, recordings []rule) {
	t.Helper()
	var f ruleFile
	if err := yaml.Unmarshal(read(t, filepath.Join(deployDir, "rules.yml")), &f); err != nil {
		t.Fatal(err)
	}
	for _, g := range f.Groups {
		for _, r := range g.Rules {
			if r.Alert != "" {
				alerts = append(alerts, r)
			} else {
				recordings = append(recordings, r)
			}
		}
	}
	if len(alerts) == 0 || len(recordings) == 0 {
		t.Fatal("rules.yml has no alerts, or no recordings")
	}
	return alerts, recordings
}

func read(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// dashboardQueries returns the queries of dashboard.json.
func dashboardQueries(t *testing.T) (queries []string) {
	t.Helper()
	var d struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(read(t, filepath.Join(deployDir, "dashboard.json")), &d); err != nil {
		t.Fatal(err)
	}
	for _, p := range d.Panels {
		if len(p.Targets) == 0 {
			t.Errorf("the panel %q has no query", p.Title)
		}
		for _, q := range p.Targets {
			queries = append(queries, q.Expr)
		}
	}
	return queries
}

// heading matches a heading, or the explicit anchor that keeps its former name.
var heading = regexp.MustCompile(`(?m)^#+ (.*)$|<a id="([^"]+)">`)

// anchor returns the anchor of a heading on GitHub.
func anchor(title string) string {
	title = strings.ToLower(strings.TrimSpace(title))
	title = regexp.MustCompile(`[^\p{L}\p{N} _-]`).ReplaceAllString(title, "")
	return strings.ReplaceAll(title, " ", "-")
}

// TestRunbooks: each alert leads to a section of the manual.
func TestRunbooks(t *testing.T) {
	section := regexp.MustCompile(`^https://github.com/pontoon-kv/pontoon/blob/main/docs/([a-z/-]+\.md)#(.+)$`)
	page := string(read(t, "../../docs/operate/monitoring.md"))
	alerts, _ := ourRules(t)
	for _, r := range alerts {
		url := section.FindStringSubmatch(r.Annotations["runbook_url"])
		if url == nil || !slices.ContainsFunc(
			heading.FindAllStringSubmatch(string(read(t, "../../docs/"+url[1])), -1),
			func(m []string) bool { return anchor(m[1]) == url[2] || m[2] == url[2] },
		) {
			t.Errorf(
				"%s: its runbook_url %q is no section of the manual", r.Alert, r.Annotations["runbook_url"],
			)
		}
		if !strings.Contains(page, "`"+r.Alert+"`") {
			t.Errorf("%s is missing in docs/operate/monitoring.md", r.Alert)
		}
	}
}

// program returns the path of a program. Without it, the test is skipped.
func program(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("%s is not on PATH; .ci/monitoring shows how to get it", name)
	}
	return path
}

// TestPromtool checks the files with Prometheus's own tool, and runs the unit tests of the rules.
func TestPromtool(t *testing.T) {
	promtool := program(t, "promtool")
	for _, args := range [][]string{
		{"check", "config", "prometheus.yml"}, {"check", "rules", "rules.yml"},
		{"test", "rules", "rules_test.yml"},
	} {
		cmd := exec.Command(promtool, args...)
		cmd.Dir = deployDir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	tests := string(read(t, filepath.Join(deployDir, "rules_test.yml")))
	alerts, _ := ourRules(t)
	for _, r := range alerts {
		if !strings.Contains(tests, "alertname: "+r.Alert+"\n") {
			t.Errorf("rules_test.yml does not test %s", r.Alert)
		}
	}
}
