package sim

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// A simulation mostly runs one goroutine at a time, so one process cannot keep several cores busy. TestMain therefore
// divides the run into jobs, and runs each in a child process. A panic then ends only its own job.

var procsFlag = flag.Int("sim.procs", runtime.GOMAXPROCS(0), "processes that run simulations at once (1: only this one)")

// A build with invariant checks retains about 100 MB for each seed of TestSwarm, so a long run replaces its processes.
const (
	processSeedsMax = 25
	processTimeMax  = 30 * time.Second
)

// simJob is one repetition of a top-level test, with a share of its seeds.
type simJob struct {
	test  string
	seed  uint64 // the first one, or 0 for random seeds
	seeds int
}

func testFlag(name string) string { return flag.Lookup("test." + name).Value.String() }

// planJobs returns the jobs of this run, or none if it has to stay in this process.
func planJobs() ([]simJob, error) {
	oneOutput := testFlag("list") + testFlag("bench") + testFlag("fuzz") + testFlag("trace") + testFlag("cpuprofile") +
		testFlag("memprofile") + testFlag("blockprofile") + testFlag("mutexprofile") + testing.CoverMode()
	if *procsFlag <= 1 || *logFlag || oneOutput != "" || strings.Contains(testFlag("run"), "/") {
		return nil, nil
	}
	if *entropyFlag != 0 && (*seedsFlag > 1 || testFlag("count") != "1") {
		return nil, errors.New("-sim.entropy would repeat the same seeds in every process: use -sim.seed or -sim.procs=1")
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	list, err := exec.Command(self, "-test.list=(?:"+testFlag("run")+")").CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("failed to list the tests: %w\n%s", err, list)
	}
	count, err := strconv.Atoi(testFlag("count"))
	if err != nil {
		return nil, err
	}
	var jobs []simJob
	for test := range strings.FieldsSeq(string(list)) {
		if !strings.HasPrefix(test, "Benchmark") {
			jobs = append(jobs, shard(simJob{test, *seedFlag, *seedsFlag}, max(*procsFlag, (*seedsFlag+processSeedsMax-1)/processSeedsMax))...)
		}
	}
	return slices.Repeat(jobs, count), nil
}

// shard divides the seeds of a job among at most n jobs.
func shard(whole simJob, n int) (parts []simJob) {
	for n = max(1, min(n, whole.seeds)); n > 0; n-- {
		part := simJob{whole.test, whole.seed, whole.seeds / n}
		parts = append(parts, part)
		whole.seeds -= part.seeds
		if whole.seed != 0 {
			whole.seed += uint64(part.seeds)
		}
	}
	return parts
}

// runJobs runs the jobs, prints their output as that of one test binary, and returns its exit code.
func runJobs(jobs []simJob) (code int) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	queue := make(chan simJob, len(jobs))
	for _, j := range jobs {
		queue <- j
	}
	close(queue)
	var mu sync.Mutex // guards code and standard output
	var workers sync.WaitGroup
	for range *procsFlag {
		workers.Go(func() {
			for j := range queue {
				out, err := j.runFor(ctx, *forFlag)
				if ctx.Err() != nil {
					return
				}
				mu.Lock()
				fmt.Print(out)
				if err != nil {
					fmt.Printf("the process of %s failed: %v\n", j.test, err)
					code = 1
					if testFlag("failfast") == "true" {
						stop()
					}
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()
	if testFlag("v") == "test2json" {
		fmt.Print("\x16") // marks a line of the testing package
	}
	fmt.Println([]string{"PASS", "FAIL"}[code])
	return code
}

// verdict matches the lines with which a test binary sums up its whole run.
var verdict = regexp.MustCompile(`(?m)^\x16?(PASS|FAIL|testing: warning: no tests to run)\n`)

// runFor runs the job once, and repeats TestSwarm until it fails or the time is over.
func (j simJob) runFor(ctx context.Context, d time.Duration) (string, error) {
	var all strings.Builder
	for end := time.Now().Add(d); ; {
		out, err := j.run(ctx, min(time.Until(end), processTimeMax))
		if all.WriteString(out); err != nil || j.test != "TestSwarm" || time.Now().After(end) {
			return all.String(), err
		}
	}
}

// run runs the job with the flags of this process, and returns its output.
func (j simJob) run(ctx context.Context, d time.Duration) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	args := slices.Concat(os.Args[1:len(os.Args)-flag.NArg()], []string{
		"-sim.procs=1", "-test.count=1", "-test.testlogfile=", "-test.run=^" + j.test + "$", fmt.Sprint("-sim.entropy=", entropy()),
		fmt.Sprint("-sim.seed=", j.seed), fmt.Sprint("-sim.seeds=", j.seeds), fmt.Sprint("-sim.for=", d),
	})
	cmd := exec.CommandContext(ctx, self, args...)
	cmd.Env = append(os.Environ(), longtest.Env+"=1")
	if !longtest.Enabled() {
		// One thread needs 40% less CPU time. Full runs keep all threads, which interleave goroutines in more ways.
		cmd.Env = append(os.Environ(), longtest.Env+"=0", "GOMAXPROCS=1")
	}
	out, err := cmd.CombinedOutput()
	return verdict.ReplaceAllString(string(out), ""), err
}

func TestShard(t *testing.T) {
	for _, c := range []struct {
		whole simJob
		n     int
		want  []simJob
	}{
		{simJob{"T", 7, 1}, 4, []simJob{{"T", 7, 1}}},
		{simJob{"T", 0, 5}, 2, []simJob{{"T", 0, 2}, {"T", 0, 3}}},
		{simJob{"T", 10, 8}, 3, []simJob{{"T", 10, 2}, {"T", 12, 3}, {"T", 15, 3}}},
	} {
		if got := shard(c.whole, c.n); !reflect.DeepEqual(got, c.want) {
			t.Errorf("shard(%v, %d) = %v, want %v", c.whole, c.n, got, c.want)
		}
	}
}
