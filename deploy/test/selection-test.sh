#!/usr/bin/env bash
# Tests the selection of `make changed` in a small repository. Its test.sh prints what it was asked to run.
set -euo pipefail
scripts=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
unset "${!GIT_@}" DRY_RUN
export GIT_CONFIG_GLOBAL=/dev/null

edit() { mkdir -p "$(dirname "$1")" && echo "${2:-line}" >>"$1"; } # PATH [LINE]
commit() { git add -A && git -c user.name=test -c user.email=test@example.com commit -qm change; }
commit_edit() { edit "$1" && commit; } # PATH

git init -q -b main
for crate in cli raft rules rules/base rules/fuzz; do edit $crate/Cargo.toml "name = \"${crate##*/}\""; done
edit rules/lib.rs
edit cli/tests/cli/backup.rs 'include_str!("../../../docs/backup.md")'
install -D -t deploy/test "$scripts"/{changed,selection}.sh
install /dev/stdin deploy/test/test.sh <<'END'
#!/bin/sh
echo "$ONLY $RUST_FILTER"
END
commit
git checkout -q -b topic

status=0
check() { # CHANGE EXPECTED-PATTERN [BASE]
  local output
  eval "$1"
  output=$(deploy/test/changed.sh "${3-}" 2>&1) || output+=" exit $?"
  # shellcheck disable=SC2053 # a pattern
  if [[ $'\n'$output != *$'\n'$2 ]]; then
    printf 'FAILED: after "%s", expected "%s" at the end of:\n%s\n' "$1" "$2" "$output"
    status=1
  fi
  git reset -q --hard main
  git clean -qfd
}

tree='package(=cvlan-tidy)'
manual='binary_id(=cvlan-controller::reference)'
crates="demo,rust,simulation $tree"
everything="default,rust all()|$tree"
check 'edit rules/lib.rs' "$crates|rdeps(=rules)"
check 'edit rules/base/src/new.rs' "$crates|rdeps(=base)"
check 'edit rules/baseline/new.rs' "$crates|rdeps(=rules)"
check 'edit rules/fuzz/target.rs' "$crates|rdeps(=rules)"
check 'rm rules/lib.rs' "$crates|rdeps(=rules)"
check 'git mv rules/lib.rs cli' "$crates|rdeps(=cli)|rdeps(=rules)"
check 'edit ui/src/app.tsx' "browser,rust,vitest $tree"
check 'edit "docs/a page.md"' "rust $manual|$tree"
check 'edit docs/backup.md' "rust $manual|package(=cli) & test(backup::)|$tree"
check 'edit docs/automation.md' "recipes,rust $manual|$tree"
check 'edit deploy/monitoring/alerts.yml' "manifests,rust $tree"
check 'edit deploy/systemd/cvland.service' "*make soak ONLY=fleet,packages?packages,rust $tree"
check 'edit deploy/tools.sh' "$everything"
check 'edit Cargo.lock' "$everything"
check 'rm -r rules/base' "$everything"
check 'edit unknown/file' "$everything"
check 'edit Makefile; edit deploy/contract/main.py' "contract,$everything"
check 'commit_edit cli/main.rs' "$crates|rdeps(=cli)"
check 'commit_edit cli/main.rs' 'Nothing differs*HEAD~1' HEAD
check true 'BASE=missing is not a commit*exit 2' missing
check 'commit_edit cli/main.rs; edit rules/lib.rs' "$crates|rdeps(=cli)|rdeps(=rules)"
check 'edit docs/café.md' "rust $manual|$tree"
check 'edit raft/lib.rs' "cuts,demo,rust,simulation,torture package(=cvlan-cli)|*|rdeps(=raft)"
[ $status = 0 ]
