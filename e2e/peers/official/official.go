// Package official runs etcd's official benchmark against clusters whose nodes are processes.
package official

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// Build builds etcd, etcdctl, benchmark or pontoon into checkout.BinDir(dir), and returns its file.
func Build(name, dir string) (string, error) {
	module, pkg := "tools", "go.etcd.io/etcd/server/v3"
	switch name {
	case "pontoon":
		return proc.Build(dir)
	case "etcdctl":
		pkg = "go.etcd.io/etcd/etcdctl/v3"
	case "benchmark":
		module, pkg = "benchmark", "go.etcd.io/etcd/v3/tools/benchmark"
	}
	root, err := checkout.Root()
	if err != nil {
		return "", err
	}
	bin := filepath.Join(checkout.BinDir(dir), name)
	cmd := exec.Command("go", "build", "-o", bin, pkg)
	cmd.Dir = filepath.Join(root, "e2e", "peers", module)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %s: %w\n%s", name, err, out)
	}
	return bin, nil
}

// Run is a run of the benchmark.
type Run struct {
	Output           string
	Nodes, Generator time.Duration // CPU time of all nodes, and of the benchmark itself
}

// Benchmark runs the benchmark against all endpoints of a cluster.
func Benchmark(bin string, c *proc.Cluster, args ...string) (*Run, error) {
	var hosts []string
	for _, e := range c.Endpoints() {
		hosts = append(hosts, strings.TrimPrefix(e, "http://"))
	}
	args = append(append([]string{}, args...), "--endpoints="+strings.Join(hosts, ","), "--precise")
	before, err := CPU(c)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(bin, args...)
	// what is left of a run falsifies the next
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	raw, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("benchmark %s: %w\n%s", strings.Join(args, " "), err, tail(string(raw)))
	}
	after, err := CPU(c)
	if err != nil {
		return nil, err
	}
	used := cmd.ProcessState
	return &Run{
		Output: string(raw), Nodes: after - before, Generator: used.UserTime() + used.SystemTime(),
	}, nil
}

// CPU is the CPU time that all nodes have used.
func CPU(c *proc.Cluster) (sum time.Duration, err error) {
	for _, n := range c.Nodes {
		used, err := n.CPU()
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// Report is one of the reports that a run prints.
type Report struct {
	Total     time.Duration
	PerSecond float64
	Mean, P99 time.Duration // 0: not known
}

var (
	totalLine     = regexp.MustCompile(`Total:\s*([0-9.e+-]+) secs`)
	perSecondLine = regexp.MustCompile(`Requests/sec:\s*([0-9.e+-]+)`)
	meanLine      = regexp.MustCompile(`Average:\s*([0-9.e+-]+) secs`)
	p99Line       = regexp.MustCompile(`99% in ([0-9.e+-]+) secs`)
	errorLines    = regexp.MustCompile(`(?s)Error distribution:\s*\n(.*)`)
)

// Report reads the report below a line; empty: the first. Requests that failed are an error: they would make
// the run look fast.
func (run *Run) Report(below string) (r Report, err error) {
	if m := errorLines.FindStringSubmatch(run.Output); m != nil && strings.TrimSpace(m[1]) != "" {
		return r, fmt.Errorf("requests failed: %s", tail(m[1]))
	}
	_, out, found := strings.Cut(run.Output, below)
	if !found {
		return r, fmt.Errorf("the benchmark prints no %q:\n%s", below, tail(run.Output))
	}
	number := func(re *regexp.Regexp) float64 {
		m := re.FindStringSubmatch(out)
		if m == nil {
			if re != p99Line { // which is left out if it is 0
				err = fmt.Errorf("the benchmark's report has no line like %v:\n%s", re, tail(out))
			}
			return 0
		}
		f, ferr := strconv.ParseFloat(m[1], 64)
		if ferr != nil {
			err = ferr
		}
		return f
	}
	seconds := func(re *regexp.Regexp) time.Duration {
		return time.Duration(number(re) * float64(time.Second)).Round(10 * time.Microsecond)
	}
	r = Report{Total: seconds(totalLine), PerSecond: number(perSecondLine), Mean: seconds(meanLine), P99: seconds(p99Line)}
	return r, err
}

func tail(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return strings.Join(lines[max(0, len(lines)-12):], "\n")
}
