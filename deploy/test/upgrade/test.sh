#!/usr/bin/env bash
# Runs released programs, upgrades to PROGRAMS, and repeats the same input: test.sh PROGRAMS [CASE…]. See docs/testing.md.
set -euo pipefail
programs=$(realpath "${1:?the directory of the programs, such as target/debug}")
shift
[ -z "${CVLAN_RELEASES-}" ] || CVLAN_RELEASES=$(realpath -m "$CVLAN_RELEASES")
vpp=${VPP_BIN:+$(realpath -es "$VPP_BIN")}
cd "$(dirname "$0")/../../.."
. deploy/test/lib.sh
. deploy/test/upgrade/releases.sh
. deploy/test/upgrade/runner.sh
here=$PWD/deploy/test/upgrade

failures=0

report_failure() { echo "FAILED: $1"; failures=$((failures + 1)); }

# Prints "VERSION BOLD TEXT" for each numbered item. Only upgrade notes are numbered.
changelog_entries() {
  awk '/^## / { version = $2; sub(/[,:]$/, "", version) }
    /^[0-9]+\. / { print version, (split($0, parts, /\*\*/) > 2 ? parts[2] : $0) }' CHANGELOG.md | sort -u
}
covered_entries() { sed -n 's/^# Entry: //p' "$here"/cases/*.sh | sort -u; }

check_coverage() {
  local entry
  while read -r entry; do
    report_failure "no case has the line \"# Entry: $entry\""
  done < <(comm -23 <(changelog_entries) <(covered_entries))
  while read -r entry; do
    report_failure "a case names \"$entry\", which CHANGELOG.md lacks"
  done < <(comm -13 <(changelog_entries) <(covered_entries))
}

skip_campaign() { # REASON
  skip "the upgrade test needs $1"
  [ $failures = 0 ] || exit 1
  exit 77
}

run_case() { # NAME RELEASE
  local title="$1 from $2"
  local directory=$work/$1-$2
  local status=0
  run_script "$here/cases/$1.sh" "$directory" $((3 * WAIT_TIMEOUT)) FROM="$2" RELEASES="$work/releases" VPP_BIN="$vpp" SEED="${SEED:-1}" || status=$?
  case $status in
    0) echo "passed: $title" ;;
    77) skip "upgrade case $title: $(tail -n 1 "$directory/output")" ;;
    *) show_logs "$directory"; report_failure "$title" ;;
  esac
  rm -rf "$directory"
}

# Prints the releases that cases name, in their line "# From:" or in their commands.
releases_of() { # CASE…
  local name
  for name in "$@"; do sed '/^# From: /!{/^ *#/d}' "$here/cases/$(basename "$name" .sh).sh"; done |
    tr -cs '[:alnum:].-' '\n' | { grep -Fxf <(all_releases) || true; } | sort -uV
}

[ $# != 0 ] || { check_coverage; set -- "$here"/cases/*.sh; }
needed=$(releases_of "$@")
missing=
for release in $needed; do [ -e "$(archive_of "$release")" ] || missing+=" $release"; done
if [ -n "$missing" ]; then
  remedy="released programs in $ARCHIVES; build them with: deploy/test/upgrade/build.sh$missing"
  # A caller who names the directory expects the campaign to run.
  [ -z "${CVLAN_RELEASES-}" ] || { report_failure "the upgrade test needs $remedy"; exit 1; }
  skip_campaign "$remedy"
fi
[ "$(uname -m)" = x86_64 ] || skip_campaign "x86-64, like the released programs"
can_isolate || skip_campaign "root, to create namespaces"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
copy_programs "$programs" "$work/releases"
mkdir -p "$work/releases/share/cvlan/install"
# `setup` ends with an install command, whose script a controller finds relative to its program.
cp deploy/package/machine.sh "$work/releases/share/cvlan/install"
for release in $needed; do
  mkdir "$work/releases/$release"
  zstd -dc --long=27 "$(archive_of "$release")" | tar -x -C "$work/releases/$release"
done

for name in "$@"; do
  name=$(basename "$name" .sh)
  releases=$(sed -n 's/^# From: //p' "$here/cases/$name.sh")
  [ -n "$releases" ] || report_failure "$name has no line \"# From:\""
  for release in $releases; do run_case "$name" "$release"; done
done
[ $failures = 0 ]
