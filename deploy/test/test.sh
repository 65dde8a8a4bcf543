#!/usr/bin/env bash
# `make test`: runs the quick tests, and the main path of each feature. ONLY=rust,browser selects stages.
# RUST_FILTER is a nextest filterset that narrows the stages `rust` and `simulation`.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
. deploy/test/lib.sh
. deploy/test/stages.sh
programs=${CARGO_TARGET_DIR:-target}/debug
logs=${CARGO_TARGET_DIR:-target}/test-logs
filter=${RUST_FILTER:-all()}

stage_rust() { nextest default --workspace -E "not package(cvlan-simulation) & ($filter)"; }
# The simulation is CPU-bound, so it uses the time that the other stages leave idle.
stage_simulation() { renice -n 15 $BASHPID >/dev/null; nextest simulation -p cvlan-simulation -E "$filter" ${RUST_FILTER:+--no-tests=pass}; }
stage_doctests() { cargo test -q --workspace --doc; }
stage_vitest() { cd ui && npm run --silent test; }
stage_browser() { cd ui && isolated npm run --silent e2e; }
stage_manifests() { deploy/monitoring/test.sh; deploy/container/test.sh; }
stage_packages() { deploy/package/test.sh "$programs" install; }
stage_cuts() { "$programs/cvlan-lab" cut --seed "${SEED:-1}" --times 1; }
stage_torture() { "$programs/cvlan-lab" torture --seed "${SEED:-1}" --seconds 20; }
stage_demo() { ONCE=1 isolated deploy/demo.sh; }
stage_selection() { deploy/test/selection-test.sh; }

optional_stages="recipes contract resolvers"
stages_select rust simulation doctests vitest browser manifests packages cuts torture demo selection
stages_begin
stages_prepare
lane rust
lane simulation
lane vitest browser manifests selection doctests demo cuts torture
lane packages recipes contract resolvers
wait
stages_report
