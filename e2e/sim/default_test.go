package sim

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var quickTest = regexp.MustCompile(`(?m)^//longtest:quick\n(?://.*\n)*func (Test\w+)`)

// selectDefaultTests limits a plain go test to the simulations that declare themselves quick: the swarm, and a short one
// for each main protocol. Each starts whole clusters, so all of them would take minutes. -run selects any other.
func selectDefaultTests() error {
	if longtest.Enabled() || testFlag("run") != "" {
		return nil
	}
	var names []string
	files, _ := filepath.Glob("*_test.go") // the pattern is valid
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		for _, m := range quickTest.FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
	}
	if len(names) == 0 {
		return errors.New("failed to find the quick simulations: run the binary in e2e/sim, or select tests with -test.run")
	}
	// Without the variable, -run would turn on the full sizes.
	return errors.Join(os.Setenv(longtest.Env, "0"), flag.Set("test.run", "^("+strings.Join(names, "|")+")$"))
}
