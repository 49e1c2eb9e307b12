package manual

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

var (
	etcdctl = flag.String("manual.etcdctl", "", "absolute path of etcdctl; enables TestPages and TestReleasedPages")
	binary  = flag.String("manual.pontoon", "", "absolute path of the binary to test (default: build it)")
	timeout = flag.Duration("manual.timeout", 2*time.Minute, "time limit for one block, including its directives")
)

// TestPages runs the shell blocks of every page. With -v it prints their output, for updating the samples.
func TestPages(t *testing.T) {
	bin := binaryToTest(t)
	for _, page := range pages {
		t.Run(filepath.Base(page), func(t *testing.T) {
			all := runnable(read(t, page))
			if page == "README.md" { // the quick start must work again in the same directory
				all = slices.Repeat(all, 2)
			}
			runPage(t, bin, page, all)
		})
	}
}

// binaryToTest skips the test unless it has been enabled.
func binaryToTest(t *testing.T) string {
	if *etcdctl == "" {
		t.Skip("needs -manual.etcdctl")
	}
	if *binary != "" {
		return *binary
	}
	bin, err := proc.Build(t.TempDir())
	must(t, err)
	return bin
}

// runnable returns the blocks of a page that are not skipped.
func runnable(text string) []block {
	return slices.DeleteFunc(blocks(text), func(b block) bool {
		_, skip := b.directive("skip")
		return skip
	})
}

func runPage(t *testing.T, bin, page string, all []block) {
	t.Parallel()
	s := &scene{t: t, bin: bin, prelude: read(t, "e2e/manual/testdata/prelude.sh")}
	s.dir = t.TempDir()
	must(t, os.Symlink(bin, filepath.Join(s.dir, "pontoon"))) // for scripts that a block writes
	t.Cleanup(s.close)
	for _, b := range all {
		s.where = fmt.Sprintf("%s:%d", page, b.line)
		s.play(b)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// scene is the cluster and the terminal of one page.
type scene struct {
	t            *testing.T
	bin, prelude string
	dir          string // working directory of the scripts
	where        string // the current block, for messages
	cluster      *proc.Cluster
	data         string            // parent of the data directories
	addresses    map[string]string // from example addresses to loopback ports
	groups       []int             // process groups with background servers
}

func (s *scene) close() {
	for _, group := range s.groups {
		_ = syscall.Kill(-group, syscall.SIGKILL) // fails if the servers have exited
	}
	s.groups = nil
	if s.cluster != nil {
		for _, n := range s.cluster.Nodes {
			_ = n.Kill()
		}
	}
}

// reset replaces the cluster with a new one of three members, and starts the named ones.
func (s *scene) reset(ctx context.Context, names []string) {
	s.close()
	var err error
	s.data, err = os.MkdirTemp(s.dir, "")
	must(s.t, err)
	s.cluster, err = proc.NewCluster(s.bin, s.data, 3, "--initial-cluster-token", "etcd-cluster")
	must(s.t, err)
	s.addresses = map[string]string{}
	for i, n := range s.cluster.Nodes {
		s.addresses[fmt.Sprintf("10.0.0.%d:2379", i+1)] = strings.TrimPrefix(n.Client, "http://")
		s.addresses[fmt.Sprintf("10.0.0.%d:2380", i+1)] = strings.TrimPrefix(n.Peer, "http://")
		if slices.Contains(names, n.Name) {
			must(s.t, n.Start())
		}
	}
	s.connect(s.addresses["10.0.0.1:2379"])
	if len(names) == len(s.cluster.Nodes) {
		// The machine's disk may be nearly full, and such a node would get no new replicas.
		s.until(ctx, "pontoon balance settings freeMin=0.001; pontoon cluster status", 0)
	}
}

// connect makes addr the default endpoint.
func (s *scene) connect(addr string) {
	s.addresses["127.0.0.1:2379"] = addr
	must(s.t, os.WriteFile(filepath.Join(s.dir, "env.sh"), []byte("export ETCDCTL_ENDPOINTS="+addr+"\n"), 0o600))
}

var devNode = regexp.MustCompile(`(?m)^n1 +(\S+) +(\S+)`)

func (s *scene) play(b block) {
	ctx, cancel := context.WithTimeout(s.t.Context(), *timeout)
	defer cancel()
	if names, ok := b.directive("cluster"); ok {
		s.reset(ctx, strings.Fields(names))
	} else if s.cluster == nil {
		s.reset(ctx, []string{"n1", "n2", "n3"})
	}
	node, want, retry := "n1", 0, false
	for _, d := range b.directives {
		switch verb, arg, _ := strings.Cut(d, " "); verb {
		case "lose", "stop":
			s.stop(strings.Fields(arg), verb == "stop")
		case "on":
			node = arg
		case "run":
			s.until(ctx, s.substitute(arg, node), 0)
		case "retry":
			retry = true
		case "exit":
			var err error
			want, err = strconv.Atoi(arg)
			must(s.t, err)
		case "cluster", "check":
		default:
			s.t.Fatalf("%s: unknown directive %q", s.where, d)
		}
	}
	script := s.substitute(b.script, node)
	out, code := s.bash(ctx, script)
	if code != want && retry {
		out = s.until(ctx, script, want)
	} else if code != want {
		s.t.Fatalf("%s: exit code %d, expected %d:\n%s\n%s", s.where, code, want, script, out)
	}
	s.t.Logf("%s:\n%s\n%s", s.where, b.script, out)
	if strings.Contains(script, "pontoon dev") {
		log, err := os.ReadFile(filepath.Join(s.dir, "dev.log"))
		must(s.t, err)
		m := devNode.FindStringSubmatch(string(log))
		if m == nil {
			s.t.Fatalf("%s: pontoon dev does not list n1:\n%s", s.where, log)
		}
		s.connect(m[1])
		s.addresses["127.0.0.1:12380"] = m[2]
	}
	if check, ok := b.directive("check"); ok {
		s.t.Logf("%s, afterwards:\n%s", s.where, s.until(ctx, s.substitute(check, node), 0))
	}
}

func (s *scene) stop(names []string, cleanly bool) {
	for _, n := range s.cluster.Nodes {
		if !slices.Contains(names, n.Name) {
			continue
		}
		if cleanly {
			must(s.t, n.Stop(time.Minute))
		} else {
			must(s.t, n.Kill())
		}
	}
}

var exampleAddress = regexp.MustCompile(`(10\.0\.0\.\d+|127\.0\.0\.1)(:\d+)?`)

// substitute replaces the example addresses, directories and member ID in a script that runs on node.
func (s *scene) substitute(script, node string) string {
	script = exampleAddress.ReplaceAllStringFunc(script, func(addr string) string {
		if !strings.Contains(addr, ":") {
			return "127.0.0.1"
		}
		if s.addresses[addr] == "" {
			port, err := proc.FreePort()
			must(s.t, err)
			s.addresses[addr] = fmt.Sprintf("127.0.0.1:%d", port)
		}
		return s.addresses[addr]
	})
	return strings.NewReplacer(
		"/var/lib/pontoon", filepath.Join(s.data, node),
		"/mnt/backups", filepath.Join(s.dir, "backups"),
		"8e9e05c52164694d", "$(member_id "+node+")",
	).Replace(script)
}

// until repeats a script until it exits with the wanted code, and returns its output.
func (s *scene) until(ctx context.Context, script string, want int) string {
	var last string
	for ctx.Err() == nil {
		out, code := s.bash(ctx, script)
		if code == want {
			return out
		}
		if ctx.Err() == nil || last == "" {
			last = out
		}
		time.Sleep(250 * time.Millisecond)
	}
	s.t.Fatalf("%s: timed out waiting for exit code %d:\n%s\n%s", s.where, want, script, last)
	return ""
}

func (s *scene) bash(ctx context.Context, script string) (output string, code int) {
	out, err := os.CreateTemp(s.dir, "out") // a pipe would stay open in background servers
	must(s.t, err)
	defer out.Close()
	cmd := exec.CommandContext(ctx, "bash", "-c", s.prelude+script)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, out, out
	cmd.Env = []string{
		"PATH=" + s.dir + ":" + os.Getenv("PATH"), "HOME=" + s.dir, "TMPDIR=" + s.dir,
		"MANUAL_DIR=" + s.dir, "MANUAL_PONTOON=" + s.bin, "MANUAL_ETCDCTL=" + *etcdctl,
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err.Error(), -1
	}
	_ = cmd.Wait() // the exit code is the result
	if syscall.Kill(-cmd.Process.Pid, 0) == nil {
		s.groups = append(s.groups, cmd.Process.Pid)
	}
	text, err := os.ReadFile(out.Name())
	must(s.t, err)
	return string(text), cmd.ProcessState.ExitCode()
}
