#!/bin/sh
# Compiles a workspace crate of the test build with Clippy.
#
# Cargo compiles a library a second time for its unit tests, at the library's optimization level. Those tests are short, so
# optimizing them would take far longer than it saves.
case " $* " in
*/src/lib.rs\ *\ --test\ *) exec "$CLIPPY_DRIVER" "$@" -C opt-level=0 ;;
*) exec "$CLIPPY_DRIVER" "$@" ;;
esac
