package sim

import (
	"errors"
	"flag"
	"os"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// defaultTests are the simulations of a plain go test: the swarm, and a short one for each main protocol. Each simulation
// starts whole clusters, so all of them would take minutes. -run selects any other, and CI runs them all.
var defaultTests = []func(*testing.T){
	TestSwarm, TestBatchesAreSerial, TestEarlyEntries, TestFastRestart, TestHarmlessOperations, TestImported, TestLeaseTimersContinue,
	TestRecoverPicksNewest, TestStuckRangeSparesOtherGets, TestVoterMissedSplit, TestWatchThroughLostRange, TestWipedDisk,
}

// selectDefaultTests limits a run to defaultTests, unless it has asked for more.
func selectDefaultTests() error {
	if longtest.Enabled() || testFlag("run") != "" {
		return nil
	}
	var names []string
	for _, test := range defaultTests {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		names = append(names, name[strings.LastIndex(name, ".")+1:])
	}
	// Without the variable, -run would turn on the full sizes.
	return errors.Join(os.Setenv(longtest.Env, "0"), flag.Set("test.run", "^("+strings.Join(names, "|")+")$"))
}
