#!/usr/bin/env bash
# Compiles a workspace crate of the test build with Clippy. It needs Bash, because dash drops the environment
# variables whose names contain a hyphen, such as CARGO_BIN_EXE_quorate-node.

# Filling the incremental cache makes a compilation a fifth slower, and most crates of a checkout are compiled only once.
# A crate therefore gets that cache from its second compilation on. The first leaves a file of dependencies behind.
plain=() previous=
for argument; do
  case "$previous $argument" in
  "--crate-name "*) crate=$argument ;;
  "--out-dir "*) dir=$argument ;;
  "-C extra-filename="*) suffix=${argument#*=} ;;
  esac
  if [[ "$previous $argument" == "-C incremental="* ]]; then unset 'plain[-1]'; else plain+=("$argument"); fi
  previous=$argument
done
# Without the cache, an optimized crate takes a quarter less CPU time as one codegen unit.
if [[ " $* " == *" -C opt-level=2 "* ]]; then plain+=(-C codegen-units=1); fi
[[ -e $dir/$crate$suffix.d ]] || set -- "${plain[@]}"

# Cargo compiles tests and benchmarks at the optimization level of their library. For the targets below, that takes far
# longer than it saves: unit tests are short, this build does not run benchmarks, and the tests of the three packages
# spend most of their time in the library, which stays optimized.
case "$CARGO_PKG_NAME $* " in
*/src/lib.rs\ *\ --test\ * | */benches/*.rs\ * | quorate-plan\ *\ --test\ * | quorate-raft\ *\ --test\ * | quorate-state\ *\ --test\ *)
  exec "$CLIPPY_DRIVER" "$@" -C opt-level=0 ;;
*) exec "$CLIPPY_DRIVER" "$@" ;;
esac
