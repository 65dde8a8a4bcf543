#!/usr/bin/env bash
# `make stress`: deploy/test/stress-crates.sh TIMES CRATE [PART OF A TEST'S NAME]…
# CRATE may also be `ui` for the browser tests, or `all`. If it is empty, the crates are those with changed files:
# the uncommitted changes, or else those of the last commit.
set -euo pipefail
cd "$(dirname "$0")/../.."
times=$1 crates=$2
shift 2

if [ -z "$crates" ]; then
  files=$(git diff --name-only HEAD; git ls-files --others --exclude-standard)
  [ -n "$files" ] || files=$(git diff --name-only HEAD~1)
  crates=$(
    grep -E '\.(rs|ts|tsx|mjs)$' <<<"$files" | while read -r path; do
      while [ "$path" != . ] && [ "$path" != ui ] && [ ! -e "$path/Cargo.toml" ]; do path=$(dirname "$path"); done
      if [ "$path" = ui ]; then echo ui; else sed -n '0,/^name = "\(.*\)"$/s//\1/p' "$path/Cargo.toml"; fi
    done | sort -u
  ) || true
  [ -n "$crates" ] || { echo "No source has changed. Name the tests: make stress P=controller T=part_of_a_name" >&2; exit 2; }
fi

# Installs and compiles before the busy loops start.
ONLY=compile deploy/test/test.sh
status=0
for crate in $crates; do
  case $crate in
    all) command=(env "ONLY=rust,vitest,browser" deploy/test/test.sh) ;;
    ui) command=(env "ONLY=vitest,browser" deploy/test/test.sh) ;;
    *) command=(deploy/test/crate.sh "$crate" "$@") ;;
  esac
  deploy/test/stress.sh "$times" "${command[@]}" || status=1
done
exit $status
