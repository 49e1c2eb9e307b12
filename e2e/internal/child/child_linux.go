package child

import "syscall"

// Attributes returns process attributes with which the kernel kills a child when its parent exits.
func Attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
