package monitoring

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/child"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// prometheus is a running Prometheus.
type prometheus struct {
	t    *testing.T
	addr string
}

// jobName has to contain "etcd" for etcd's rules.
const jobName = "pontoon-etcd"

// startPrometheus starts a Prometheus that scrapes nodes every second, and has our rules.
func startPrometheus(t *testing.T, nodes []*testNode) *prometheus {
	t.Helper()
	dir := t.TempDir()
	rules, err := filepath.Abs(filepath.Join(deployDir, "rules.yml"))
	if err != nil {
		t.Fatal(err)
	}
	var targets []string
	for _, n := range nodes {
		targets = append(targets, n.clients)
	}
	config := fmt.Sprintf(`
global: {scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}
rule_files: [%q]
scrape_configs: [{job_name: %s, static_configs: [{targets: [%s]}]}]
`, rules, jobName, `"`+strings.Join(targets, `","`)+`"`)
	file := filepath.Join(dir, "prometheus.yml")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	port, err := proc.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	p := &prometheus{t: t, addr: fmt.Sprintf("127.0.0.1:%d", port)}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program(t, "prometheus"), "--config.file="+file,
		"--storage.tsdb.path="+filepath.Join(dir, "data"), "--web.listen-address="+p.addr)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = child.Attributes()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Logf("Prometheus:\n%s", text[max(0, len(text)-2000):])
		}
		_ = log.Close()
	})
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		resp, err := http.Get("http://" + p.addr + "/-/ready")
		if err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return p
			}
		}
		if time.Now().After(end) {
			t.Fatalf("Prometheus is not ready: %v", err)
		}
	}
}

// sample is one series of an answer, with its value.
type sample struct {
	Metric map[string]string
	Value  [2]any
}

func (s sample) String() string { return fmt.Sprint(s.Metric, " ", s.Value[1]) }

// query returns the present value of an expression.
func (p *prometheus) query(expr string) []sample {
	p.t.Helper()
	resp, err := http.PostForm("http://"+p.addr+"/api/v1/query", url.Values{"query": {expr}})
	if err != nil {
		p.t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	var answer struct {
		Status, Error string
		Data          struct{ Result []sample }
	}
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	if err != nil || answer.Status != "success" {
		p.t.Fatalf("%s: %v %s", expr, err, answer.Error)
	}
	return answer.Data.Result
}

var (
	window   = regexp.MustCompile(`\[\d+[smhd]\]`)
	subquery = regexp.MustCompile(`\[\d+[smhd]:\d+[smhd]\]`)
	offset   = regexp.MustCompile(`offset \d+[smhd]`)
)

// windowSeconds is the length of all windows of the expressions, which are minutes or hours long otherwise.
const windowSeconds = 12

// hurry shortens the windows of an expression.
func hurry(expr string) string {
	expr = window.ReplaceAllString(expr, fmt.Sprintf("[%ds]", windowSeconds))
	expr = subquery.ReplaceAllString(expr, fmt.Sprintf("[%ds:1s]", windowSeconds))
	return offset.ReplaceAllString(expr, fmt.Sprintf("offset %ds", windowSeconds/2))
}

var (
	labelLists = regexp.MustCompile(`\b(by|without|on|ignoring|group_left|group_right)\s*\([^)]*\)`)
	selector   = regexp.MustCompile(`([a-zA-Z_:][a-zA-Z0-9_:]*)\s*(\{[^}]*\}|\(|)`)
	windowOrAt = regexp.MustCompile(`\[[^\]]*\]|offset \w+`)
	notMetrics = map[string]bool{"and": true, "or": true, "unless": true, "bool": true}
)

// selectors returns the parts of an expression that name a metric. An alert's expression has no result while
// all is well, but these parts have.
func selectors(expr string) (out []string) {
	expr = windowOrAt.ReplaceAllString(labelLists.ReplaceAllString(expr, ""), "")
	for _, m := range selector.FindAllStringSubmatchIndex(expr, -1) {
		name, rest := expr[m[2]:m[3]], expr[m[4]:m[5]]
		number := m[2] > 0 && expr[m[2]-1] >= '0' && expr[m[2]-1] <= '9' // the exponent of 1e9
		if rest != "(" && !notMetrics[name] && !number {
			out = append(out, name+rest)
		}
	}
	return out
}

func TestSelectors(t *testing.T) {
	for expr, want := range map[string]string{
		`sum(rate(a_total{b="c", d=~"x|y"}[5m])) without (e, f) / 2 > 1e9`: `a_total{b="c", d=~"x|y"}`,
		"max by (job) (a:b) == bool 0\nand\nc offset 5h":                   "a:b c",
		`histogram_quantile(0.99, sum by (le) (rate(x_bucket[5m])))`:       "x_bucket",
	} {
		if got := strings.Join(selectors(expr), " "); got != want {
			t.Errorf("%s: %s, not %s", expr, got, want)
		}
	}
	const want = "increase(x[12s:1s]) and y[12s] offset 6s"
	if got := hurry("increase(x[15m:1m]) and y[1h] offset 5h"); got != want {
		t.Error(got)
	}
}
