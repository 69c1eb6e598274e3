#!/usr/bin/env bash
# Compiles a workspace crate of the test build with Clippy. It needs Bash, because dash drops the environment
# variables whose names contain a hyphen, such as CARGO_BIN_EXE_quorate-node.
#
# Cargo compiles tests and benchmarks at the optimization level of their library. For the targets below, that takes far
# longer than it saves: unit tests are short, this build does not run benchmarks, and the tests of the three packages
# spend most of their time in the library, which stays optimized.
case "$CARGO_PKG_NAME $* " in
*/src/lib.rs\ *\ --test\ * | */benches/*.rs\ * | quorate-plan\ *\ --test\ * | quorate-raft\ *\ --test\ * | quorate-state\ *\ --test\ *)
  exec "$CLIPPY_DRIVER" "$@" -C opt-level=0 ;;
*) exec "$CLIPPY_DRIVER" "$@" ;;
esac
