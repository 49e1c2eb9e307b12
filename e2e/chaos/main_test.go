package chaos

import (
	"os"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// binDir holds the binary until all tests have ended.
var binDir string

// build links the binary once for all tests, since that takes seconds.
var build = sync.OnceValues(func() (_ string, err error) {
	if binDir, err = os.MkdirTemp("", "pontoon-chaos-"); err != nil {
		return "", err
	}
	return proc.Build(binDir)
})

func TestMain(m *testing.M) {
	m.Run()
	_ = os.RemoveAll(binDir)
}

func binary(t *testing.T) string {
	t.Helper()
	bin, err := build()
	if err != nil {
		t.Fatal(err)
	}
	return bin
}
