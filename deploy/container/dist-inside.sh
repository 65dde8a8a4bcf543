#!/usr/bin/env bash
# The part of dist.sh that runs in the container. It reads a tar file with git/, keys/ and repo/, and writes /output.
set -euo pipefail
tar -C /input --no-same-owner --warning=no-unknown-keyword -x
# /input/keys is a tmpfs, so no key reaches a layer or the volume.
for key in RELEASE_KEY NEXT_KEY REPO_KEY; do
  [ ! -e /input/keys/$key ] || export "$key=/input/keys/$key"
done

exec 9>/cache/lock
flock -n 9 || { echo "Waiting for another build that uses this cache"; flock 9; }

# Cargo compares modification times. In a persistent checkout, Git rewrites only the files that differ.
git -c init.defaultBranch=main init -q /cache/source
cd /cache/source
git fetch -q --depth 1 /input/git HEAD ||
  { echo "Cannot read the last commit. Build in an ordinary clone: no --shared, --filter or reftable." >&2; exit 1; }
git checkout -q --force --detach FETCH_HEAD
git clean -qxffd -e /ui/node_modules
echo "Building $(git log -1 --format='%h %s')"

mkdir -p /output/dist /context
[ ! -d /input/repo ] || mv /input/repo /output/dist
make --no-print-directory ui
deploy/dist.sh /output/dist
deploy/container/context.sh "$CARGO_TARGET_DIR/$(uname -m)-unknown-linux-gnu/release" /context
# An archive keeps the modes and links that `cp` might change on the host.
tar -C /context -cf /output/context.tar .
