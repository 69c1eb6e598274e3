package quoratetest

import "syscall"

// exitWithParent kills the member if the test process dies without running its cleanups, as it does after a timeout.
func exitWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
