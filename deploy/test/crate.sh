#!/usr/bin/env bash
# `make t`: runs the Rust tests of one crate: deploy/test/crate.sh CRATE [PART OF A TEST'S NAME]…
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh

crates=$(cargo tree --workspace --depth 0 --prefix none | cut -d' ' -f1 | grep -vx 'cvlan-features\|')
crate=$(grep -xF -e "$1" -e "cvlan-$1" <<<"$crates") ||
  { echo "P=$1 is not a crate. Choose from: $(xargs <<<"${crates//cvlan-/}")" >&2; exit 2; }
deploy/test/install.sh cargo-nextest
profile=default
case $crate in
  # Their tests start the programs of other crates.
  cvlan-vrouter) make --no-print-directory build ;;
  # They also start the OIDC provider, which is an npm package.
  cvlan-api | cvlan-cli | cvlan-client) make --no-print-directory build ui/node_modules/.stamp ;;
  cvlan-sim) profile=simulation ;;
esac
status=0 report=target/nextest/$profile/junit.xml
rm -f "$report"
cargo nextest run --profile $profile -p "$crate" ${2:+--ignore-default-filter} "${@:2}" || status=$?
skipped_in "$report"
exit $status
