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

common='Cargo.toml Cargo.lock rust-toolchain.toml proto/build.rs proto/cvlan proto/src core'
controller='raft projections nodes/api/src'
machine='nodes/client/src nodes/dataplane nodes/dns nodes/link nodes/notify nodes/system nodes/tunnel'
declare -A sources=(
  [simulation]="raft projections nodes/link simulation/src simulation/tests"
  [rust]="raft projections nodes cli simulation/lab"
  [browser]="ui"
  [fleet]="$controller $machine nodes/vrouter/src cli/src deploy/package deploy/systemd deploy/release.sh"
  [kubernetes]="$controller $machine cli/src deploy/container"
  [terraform]="nodes/api/src docs/openapi.json docs/terraform.md deploy/terraform"
  [cuts]="raft simulation/lab"
  [torture]="$controller simulation/lab"
)

stage_simulation() { renice -n 15 $BASHPID >/dev/null; nextest simulation -p cvlan-sim --test soak; }
# At full size most of these tests are CPU-bound, so more concurrency only makes each one slower.
stage_rust() { nextest default --workspace --test-threads num-cpus -E 'test(/_at_scale$/)'; }
stage_browser() { cd ui && isolated npm run --silent e2e; }
stage_fleet() { deploy/package/test.sh "$programs"; }
stage_kubernetes() { deploy/container/kubernetes.sh "$programs"; }
# Without OpenTofu the script still checks the provider, and reports its scenarios as skipped.
stage_terraform() { deploy/test/install.sh tofu || [ $? = 77 ]; deploy/terraform/test.sh "$programs"; }
stage_cuts() { "$programs/cvlan-lab" cut --seed "${SEED:-1}" --times 5; }
stage_torture() { "$programs/cvlan-lab" torture --seed "${SEED:-1}" --seconds 75; }

# shellcheck disable=SC2086 # lists of paths
digest() { git ls-tree -r HEAD -- $common ${sources[$1]} | sha256sum; }

stages_select simulation rust browser fleet kubernetes terraform cuts torture
if [ -n "${RECORD-}" ]; then
  git rev-parse -q --verify HEAD >/dev/null || { echo "RECORD needs a Git checkout" >&2; exit 2; }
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
lane fleet kubernetes terraform torture cuts rust browser
wait
if [ -n "${RECORD-}" ]; then
  for name in $selected; do
    if grep -q "^$name passed" "$logs/results" && [ -z "$(skipped_in "$logs/$name".{log,xml})" ]; then digest "$name" >"$RECORD/$name"; fi
  done
fi
stages_report
