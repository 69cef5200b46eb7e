#!/usr/bin/env bash
# The linker of a release. It links each program dynamically with the linker that Cargo has chosen, and the same objects
# statically into NAME-static. Both are thus the same code, compiled and optimized once.
set -euo pipefail
"${!BALSA_LINKER_VARIABLE}" "$@"
[ -n "${CARGO_BIN_NAME:-}" ] || exit 0
static=()
while [ $# != 0 ]; do
  case $1 in
    -o) static+=(-o "$BALSA_STATIC_DIR/$CARGO_BIN_NAME-static") && shift ;;
    -lgcc_s | -lc | -pie | -nodefaultlibs | -Wl,-Bdynamic) ;;
    *) static+=("$1") ;;
  esac
  shift
done
exec "$BALSA_STATIC_LINKER" -static-pie "${static[@]}"
