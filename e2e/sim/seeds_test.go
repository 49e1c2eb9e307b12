package sim

import (
	"cmp"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
)

var (
	recheckFlag = flag.Uint64("sim.recheck", 20, "run one in this many seeds of TestSwarm twice, and compare the runs (0: none)")
	entropyFlag = flag.Uint64("sim.entropy", 0, "derive the random seeds of each test from this number and the test's name")
)

// fixProtoText stops protobuf from varying its text output with a hash of the binary.
//
//go:linkname fixProtoText google.golang.org/protobuf/internal/detrand.Disable
func fixProtoText()

// seedSources has a generator for each test, so that its seeds do not depend on which other tests share the process.
var seedSources = map[string]*rand.PCG{}

// entropy returns the number from which a process derives its seeds. It is fixed for a plain go test, and random for a
// command that selects or repeats tests, which is a search for failures.
func entropy() uint64 {
	if longtest.Enabled() || *seedsFlag > 1 || *forFlag > 0 || testFlag("count") != "1" {
		return cmp.Or(*entropyFlag, rand.Uint64())
	}
	return cmp.Or(*entropyFlag, 1+longtest.FirstSeed())
}

// nextSeed returns the seed of a test's k-th run.
func nextSeed(t *testing.T, k int) uint64 {
	if *seedFlag != 0 {
		return *seedFlag + uint64(k)
	}
	name := t.Name()
	if seedSources[name] == nil {
		seedSources[name] = rand.NewPCG(entropy(), uint64(crc32.ChecksumIEEE([]byte(name))))
	}
	return seedSources[name].Uint64() >> 1
}

// bubble runs a scripted test once. Unlike synctest.Test, it lets a seed replay the schedule.
func bubble(t *testing.T, f func(t *testing.T)) {
	runSeed(t, nextSeed(t, 0), func(t *testing.T, _ uint64) { f(t) })
}

// seeds runs a test once per seed, each in a bubble of its own.
func seeds(t *testing.T, f func(t *testing.T, seed uint64)) {
	for k := range *seedsFlag {
		seed := nextSeed(t, k)
		first := runSeed(t, seed, f)
		if every := *recheckFlag; replay.Enabled && t.Name() == "TestSwarm" && every != 0 && seed%every == 0 {
			if second := runSeed(t, seed, f); second.Hash != first.Hash {
				t.Errorf("seed %d does not replay: %+v, then %+v; compare the turns of GOREPLAYTRACE=1 %s",
					seed, first, second, replayCommand(t, seed))
			}
		}
		if t.Failed() {
			return
		}
	}
}

func runSeed(t *testing.T, seed uint64, f func(t *testing.T, seed uint64)) (result replay.Result) {
	if replay.Enabled {
		fixProtoText()
		cryptotest.SetGlobalRandom(t, seed) // Raft's election timeouts use crypto/rand
	}
	note := fmt.Sprintf("replay: at commit %s with %s %s/%s (tags invariants,replay), run: %s",
		cmp.Or(os.Getenv("SIM_COMMIT"), "unknown"), runtime.Version(), runtime.GOOS, runtime.GOARCH, replayCommand(t, seed))
	began, passed := time.Now(), false
	replay.Begin(seed, note)
	defer func() { // synctest.Test does not return from a failure
		switch result = replay.End(); {
		case passed && replay.Enabled:
			t.Logf("seed %d took %v: hash %#x, %d turns", seed, time.Since(began), result.Hash, result.Turns)
		case passed:
			t.Logf("seed %d took %v", seed, time.Since(began))
		case replay.Enabled:
			t.Logf("replay: failed with hash %#x\n%s", result.Hash, note)
		default:
			t.Logf("this build does not replay exactly; to find a failure that does, run: %s -sim.seeds=100", replayCommand(t, seed))
		}
		if result.Leaks > 0 {
			t.Logf("seed %d may not replay: it did not control %d wakeups or map iterations", seed, result.Leaks)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		clock.Align() // the previous seed has left its own origin
		f(t, seed)
	})
	passed = !t.Failed()
	return result
}

// replayCommand returns the shell command that runs one seed of the current test.
func replayCommand(t *testing.T, seed uint64) string {
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	command := fmt.Sprintf("go run ./e2e/internal/simulate -run '%s' -sim.seed=%d", strings.ReplaceAll(pattern, "'", "."), seed)
	flag.Visit(func(f *flag.Flag) {
		if name, ok := strings.CutPrefix(f.Name, "sim."); ok && !slices.Contains([]string{"seed", "seeds", "entropy", "for", "procs", "long"}, name) {
			command += fmt.Sprintf(" -%s=%s", f.Name, f.Value)
		}
	})
	if !longtest.Enabled() {
		return longtest.Env + "=0 " + command
	}
	return command
}
