#!/usr/bin/env bash
# Starts a new build directory with the third-party artifacts of another: copy-dependencies.sh FROM TO
# Our own crates stay behind, because Cargo could mistake another tree's output for current.
set -euo pipefail
from=$1
to=$2
[ -d "$from/.fingerprint" ] || exit 0
echo "Copying the third-party artifacts of $from"

# Cargo holds this lock while it builds. An interrupted copy must not look complete.
exec 9>>"$from/.cargo-lock"
flock -n 9 || { echo "Waiting for the build in $from"; flock 9; }
rm -rf "$to.partial"
mkdir -p "$to.partial"
# The name of each artifact contains the hash of its fingerprint.
hashes=$(find "$from/.fingerprint" -mindepth 1 -maxdepth 1 ! -name 'cvlan-*' ! -name 'vpp-api-client-*' | sed 's/.*-/-/')
[ -n "$hashes" ] || exit 0
(cd "$from" && find .fingerprint build deps -mindepth 1 -maxdepth 1) | grep -Ff <(echo "$hashes") |
  tar -C "$from" --format=posix -cf - -T - | tar -C "$to.partial" -xf -
mv "$to.partial" "$to"
