#!/usr/bin/env bash
# Runs scenario.sh with the functions of the upgrade cases, in namespaces without an outside route: test.sh PROGRAMS.
set -euo pipefail
programs=$(realpath "${1:?the directory of the programs, such as target/debug}")
cd "$(dirname "$0")/../../.."
. deploy/test/lib.sh

ISOLATE=(unshare --net --mount --pid --fork --kill-child --mount-proc)
"${ISOLATE[@]}" true 2>/dev/null || { skip "the test of years needs root, to create namespaces"; exit 77; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/new"
cp "$programs"/{cvlan-api,cvlanctl,cvland,cvlan-ctrl,cvlancli,vrouterd,vrouterctl} "$work/new"

status=0
# shellcheck disable=SC2016 # the inner shell expands them
env -i PATH="$PATH" HOME="$work" FROM=new RELEASES="$work" timeout --foreground -s KILL $((12 * WAIT_TIMEOUT)) \
  "${ISOLATE[@]}" bash -c '. "$0"; . "$1"' "$PWD"/deploy/test/{upgrade/lib.sh,years/scenario.sh} </dev/null 3>&1 >"$work/output" 2>&1 || status=$?
[ $status = 0 ] || tail -v -n 12 "$work"/*.log "$work/output"
exit $status
