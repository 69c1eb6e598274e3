#!/usr/bin/env bash
# Compiles a workspace crate of the test build with Clippy. It needs Bash, because dash drops the environment
# variables whose names contain a hyphen, such as CARGO_BIN_EXE_quorate-node.
#
# Cargo compiles a library a second time for its unit tests, at the library's optimization level. Those tests are short, so
# optimizing them would take far longer than it saves.
case " $* " in
*/src/lib.rs\ *\ --test\ *) exec "$CLIPPY_DRIVER" "$@" -C opt-level=0 ;;
*) exec "$CLIPPY_DRIVER" "$@" ;;
esac
