#!/usr/bin/env bash
# `make t`: runs the Rust tests of one crate: deploy/test/crate.sh PACKAGE|DIRECTORY [PART OF A TEST'S NAME]…
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh

# Each line has a package's name, its version and its directory in parentheses.
crates=$(cargo tree --workspace --depth 0 --prefix none | grep -v '^cvlan-features \|^$')
name=$(basename -- "$1")
crate=$(awk -v name="$name" '$1 == name || index($0, "/" name ")") { print $1 }' <<<"$crates")
[ -n "$crate" ] || { echo "P=$1 is not a crate. Choose from: $(cut -d' ' -f1 <<<"${crates//cvlan-/}" | xargs)" >&2; exit 2; }
deploy/test/install.sh cargo-nextest
profile=default
case $crate in
  # Their tests start the programs of other crates.
  cvlan-vrouter) make --no-print-directory build ;;
  # They also start the OIDC provider, which is an npm package.
  cvlan-controller | cvlan-cli | cvlan-client) make --no-print-directory build ui/node_modules/.stamp ;;
  cvlan-simulation) profile=simulation ;;
esac
status=0 report=target/nextest/$profile/junit.xml
rm -f "$report"
cargo nextest run --profile $profile -p "$crate" ${2:+--ignore-default-filter} "${@:2}" || status=$?
skipped_in "$report"
exit $status
