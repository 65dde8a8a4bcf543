#!/usr/bin/env bash
# Fails if `make build` or `cargo test -p NAME` would compile a crate with other features than `make test` does.
set -euo pipefail
cd "$(dirname "$0")/../.."

features() { cargo tree --prefix none --format '{p} [{f}]' "$@" | sed 's/ (\*)$//; /^$/d' | LC_ALL=C sort -u; }
all=$(features --workspace --edges normal,build,dev)
failed=0
compare() { # COMMAND CARGO-TREE-ARGUMENT…
  local differing
  differing=$(features "${@:2}" | LC_ALL=C comm -23 - <(echo "$all"))
  [ -n "$differing" ] || return 0
  printf '"%s" compiles these crates again. Add the missing dependency or feature to nodes/features/Cargo.toml.\n%s\n' "$1" "$differing" >&2
  failed=1
}

compare 'make build' --workspace --edges normal,build
for package in $(cargo tree --workspace --depth 0 --prefix none | cut -d' ' -f1); do
  compare "cargo test -p $package" --package "$package" --edges normal,build,dev
done
exit $failed
