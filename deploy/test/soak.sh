#!/usr/bin/env bash
# `make soak`: runs the campaigns that take too long for `make test`. ONLY=fleet selects campaigns.
# With RECORD=DIRECTORY it runs only those whose committed sources have changed since they last passed.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
. deploy/test/lib.sh
. deploy/test/stages.sh
programs=${CARGO_TARGET_DIR:-target}/debug
logs=${CARGO_TARGET_DIR:-target}/soak-logs
export CVLAN_SOAK=1

everything='Cargo.toml Cargo.lock rust-toolchain.toml deploy/test proto/cvlan core'
controller='raft projections nodes/api/src'
machine='nodes/client/src nodes/link nodes/system nodes/tunnel'
declare -A sources=(
  [simulation]="raft projections nodes/link simulation/src simulation/tests"
  [rust]="raft projections nodes cli"
  [browser]="ui"
  [fleet]="$controller $machine nodes/vrouter/src cli/src deploy/package deploy/systemd deploy/release.sh"
  [kubernetes]="$controller $machine cli/src deploy/container"
  [cuts]="raft simulation/lab"
  [torture]="$controller simulation/lab"
)

stage_simulation() { renice -n 15 $BASHPID >/dev/null; nextest simulation -p cvlan-sim --test soak; }
stage_rust() { nextest default --workspace -E 'test(/_at_scale$/)'; }
stage_browser() { cd ui && isolated npm run --silent e2e; }
stage_fleet() { deploy/package/test.sh "$programs"; }
stage_kubernetes() { deploy/container/kubernetes.sh "$programs"; }
stage_cuts() { "$programs/cvlan-lab" cut --seed "${SEED:-1}" --times 5; }
stage_torture() { "$programs/cvlan-lab" torture --seed "${SEED:-1}" --seconds 75; }

# shellcheck disable=SC2086 # lists of paths
digest() { git ls-tree -r HEAD -- $everything ${sources[$1]} | sha256sum; }

stages_select simulation rust browser fleet kubernetes cuts torture
if [ -n "${RECORD-}" ]; then
  mkdir -p "$RECORD"
  changed=()
  for name in $selected; do
    if [ "$(digest "$name")" = "$(cat "$RECORD/$name" 2>/dev/null)" ]; then
      echo "Campaign $name has passed with these sources."
    else
      changed+=("$name")
    fi
  done
  selected=${changed[*]}
  [ -n "$selected" ] || exit 0
fi

stages_begin
stages_prepare
lane simulation
lane fleet kubernetes torture cuts rust browser
wait
if [ -n "${RECORD-}" ]; then
  for name in $selected; do
    ! grep -q "^$name passed" "$logs/results" || grep -q 'SKIPPED:' "$logs/$name.log" || digest "$name" >"$RECORD/$name"
  done
fi
stages_report
