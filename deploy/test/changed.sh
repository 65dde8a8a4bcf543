#!/usr/bin/env bash
# `make changed`: tests what the difference from a commit can affect: deploy/test/changed.sh [BASE]
# It compares with the merge base of HEAD and BASE, by default origin/HEAD or main. DRY_RUN=1 only prints the selection.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/selection.sh

# The upstream of a pushed branch is that branch itself, so it would hide the branch's commits.
base=${1:-$(git rev-parse -q --verify origin/HEAD || git rev-parse -q --verify main || echo HEAD)}
git rev-parse -q --verify "$base^{commit}" >/dev/null ||
  { echo "BASE=$base is not a commit. In a shallow clone, run: git fetch --unshallow" >&2; exit 2; }
commit=$(git rev-parse --short "$(git merge-base HEAD "$base" || echo "$base")")
# A renamed file affects its old directory too.
files=$(git -c core.quotePath=false diff --name-only --no-renames "$commit" -- && git -c core.quotePath=false ls-files --others --exclude-standard)
[ -n "$files" ] || { echo "Nothing differs from $commit. To test the last commit, run: make changed BASE=HEAD~1"; exit; }

# The tests of cvlan-tidy check the whole tree.
selection=$'stage rust\ntests package(=cvlan-tidy)'
echo "Changes since $commit:"
while read -r file; do
  lines=$(select_for_file "$file")
  selection+=$'\n'$lines
  [[ $lines != 'stage default'* ]] || lines='everything, because no narrower rule applies'
  echo "  $file: ${lines//$'\n'/, }"
done <<<"$files"
# The filterset decides whether this stage has any tests.
[[ $selection != *'tests rdeps('* ]] || selection+=$'\nstage simulation'

join_selected() { sed -n "s/^$1 //p" <<<"$selection" | LC_ALL=C sort -u | paste -sd "$2"; } # KIND SEPARATOR
stages=$(join_selected stage ,)
filter=$(join_selected tests '|')
campaigns=$(join_selected campaign ,)
echo "Stages: $stages"
echo "Rust tests: $filter"
[ -z "$campaigns" ] || echo "Affected, but not run: make soak ONLY=$campaigns"

[ -n "${DRY_RUN-}" ] || ONLY=$stages RUST_FILTER=$filter exec deploy/test/test.sh
