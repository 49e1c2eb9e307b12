package suites

import (
	"os"
	"os/exec"
	"syscall"

	"github.com/pontoon-kv/pontoon/e2e/internal/netns"
)

// aloneEnv tells a process of this test that it is in a network of its own.
const aloneEnv = "PONTOON_SUITES_ALONE"

// alone changes a command so that it runs in a network that has nothing but a loopback device, and so that all
// its children end with it. The command needs an absolute path.
func alone(cmd *exec.Cmd) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd.Args = append([]string{self, cmd.Path}, cmd.Args[1:]...)
	cmd.Path = self
	cmd.Env = append(cmd.Environ(), aloneEnv+"=1")
	cmd.SysProcAttr = netns.Attr(syscall.CLONE_NEWPID)
	return nil
}

// becomeCommand is the first thing that happens in the new network. It returns only if it fails.
func becomeCommand() error {
	if err := netns.LoopbackUp(); err != nil {
		return err
	}
	if err := os.Unsetenv(aloneEnv); err != nil {
		return err
	}
	return syscall.Exec(os.Args[1], os.Args[1:], os.Environ())
}
