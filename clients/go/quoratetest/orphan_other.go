//go:build !linux

package quoratetest

import "syscall"

// exitWithParent has no effect here, because only Linux signals a child when its parent dies.
func exitWithParent() *syscall.SysProcAttr { return nil }
