#!/usr/bin/env bash
# Runs ShellCheck on every shell script in Git, and on the maintainer scripts that deploy/package/scripts.sh generates.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The released updater is a test fixture, and has to stay as it was published.
mapfile -t scripts < <({ git ls-files '*.sh'; git grep -lE '^#!.*[ /](ba)?sh$' -- ':!*.md' ':!*.rs'; } | sort -u | grep -v '^deploy/package/released/')
shellcheck --external-sources --source-path=SCRIPTDIR "${scripts[@]}"

deploy/package/scripts.sh "$work/machine" "cvland.service cvlan-ctrl.service" cvland true true
deploy/package/scripts.sh "$work/controller" cvlan-api.service cvlan-api true true
# POSIX sh has no arrays, so these scripts split lists of units at spaces (SC2086).
shellcheck --exclude=SC2086 "$work"/*/*
