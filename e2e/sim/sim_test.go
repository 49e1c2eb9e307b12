package sim

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"go.uber.org/zap/zapcore"
)

var (
	seedFlag     = flag.Uint64("sim.seed", 0, "repeat the run of this seed (0: random)")
	seedsFlag    = flag.Int("sim.seeds", 1, "how many runs of each random test")
	durationFlag = flag.Duration("sim.duration", 10*time.Second, "virtual time for which faults are injected in each run")
	logFlag      = flag.Bool("sim.log", false, "write the nodes' logs to standard error")
	_            = flag.Bool("sim.long", false, "also run the long tests, as any other -sim flag does")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if err := selectDefaultTests(); err != nil {
		panic(err)
	}
	jobs, err := planJobs()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if len(jobs) > 1 || len(jobs) == 1 && *forFlag > 0 {
		os.Exit(runJobs(jobs))
	}
	if *logFlag {
		Verbose = zapcore.DebugLevel
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400) // clusters have small heaps and allocate fast, so the default collects all the time
	}
	os.Exit(m.Run())
}

// TestDense: without faults no request fails, and revisions rise by exactly one, beginning with 2.
func TestDense(t *testing.T) {
	longtest.Skip(t)
	for name, opt := range map[string]Options{
		"one node": {Nodes: 1}, "three nodes": {Nodes: 3}, "spread": {Nodes: 3, Policy: node.LeadersSpread},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				opt := opt
				opt.Seed = seed
				c := New(t, opt)
				w := c.StartClients(ClientOptions{})
				time.Sleep(longtest.Pick(time.Second/2, 3*time.Second))
				t.Log(c.VerifyDense(w))
			})
		})
	}
}
