#!/usr/bin/env bash
# `make soak`: runs the campaigns that take too long for `make test`. ONLY=fleet selects campaigns.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
. deploy/test/lib.sh
. deploy/test/stages.sh
programs=${CARGO_TARGET_DIR:-target}/debug
logs=${CARGO_TARGET_DIR:-target}/soak-logs
export CVLAN_SOAK=1

stage_simulation() {
  renice -n 15 $BASHPID >/dev/null
  nextest simulation -p cvlan-simulation --test '*' -E 'binary(soak) | test(/_at_scale$/)'
}
# At full size most of these tests are CPU-bound, so more concurrency only makes each one slower.
stage_rust() { nextest default --workspace --test-threads num-cpus --ignore-default-filter -E 'not package(cvlan-simulation) & test(/_(at_scale|in_soak)$/) & not test(/^years::/)'; }
stage_browser() { cd ui && isolated npm run --silent e2e -- e2e/*.soak.mjs; }
stage_packages() { deploy/package/test.sh "$programs" lifecycle "$package_build"; }
stage_fleet() { deploy/package/test.sh "$programs" fleet "$package_build"; }
stage_story() { deploy/package/test.sh "$programs" story "$package_build"; }
stage_upgrade() { deploy/test/upgrade/test.sh "$programs"; }
stage_years() {
  cargo nextest run --profile years -p cvlan-controller --test api
  deploy/test/years/test.sh "$programs"
}
stage_conditions() { deploy/test/conditions/test.sh "$programs"; }
stage_providers() { deploy/test/providers/test.sh "$programs"; }
stage_builder() { deploy/container/test-dist.sh "$programs"; }
stage_kubernetes() { deploy/container/kubernetes.sh "$programs"; }
# Without OpenTofu the script still checks the provider, and reports its scenarios as skipped.
stage_terraform() { deploy/test/install.sh tofu || [ $? = 77 ]; deploy/terraform/test.sh "$programs"; }
stage_audit() { deploy/test/audit.sh; }
stage_cuts() { "$programs/cvlan-lab" cut --seed "${SEED:-1}" --times 5; }
stage_torture() { "$programs/cvlan-lab" torture --seed "${SEED:-1}" --seconds 75; }

stages_select simulation rust browser packages story fleet builder kubernetes terraform cuts torture recipes contract resolvers upgrade years conditions providers audit
stages_begin
package_build=$(mktemp -d) || exit
trap 'rm -rf "$package_build"' EXIT
stages_prepare
lane simulation
lane fleet builder kubernetes terraform torture cuts rust browser
# `packages` mostly waits for timers, so it runs beside the many containers of `fleet`.
lane audit packages story resolvers recipes contract upgrade conditions providers
wait
# Its memory test takes half an hour of CPU time, so it needs every core.
lane years
wait
stages_report
