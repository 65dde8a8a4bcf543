#!/usr/bin/env bash
# Builds the release archive and the packages: deploy/package/test.sh PROGRAMS
# It installs, upgrades and removes them in an overlay of this host's files. Then test-fleet.sh tests them under systemd.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
export COMPRESSION=1
programs=$1
work=$(mktemp -d)
trap 'mountpoint -q "$work/root" && umount "$work/root"; rm -rf "$work"' EXIT
fail() { echo "packages: $*" >&2; exit 1; }

archive=$(deploy/release.sh "$programs" "$work/archive")
deploy/package/build.sh machine "$archive" 1.0 "$work/packages" >/dev/null
deploy/package/build.sh servers "$archive" 1.0 "$work/packages" >/dev/null
deploy/package/build.sh machine "$archive" 1.1 "$work/packages" >/dev/null

[ "$(id -u)" = 0 ] || { skip "only root can install packages, so the maintainer scripts were not tested"; exit 0; }
mkdir "$work"/{upper,overlay,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$work/upper,workdir=$work/overlay" "$work/root" 2>/dev/null ||
  { skip "this host cannot mount an overlay, so the maintainer scripts were not tested"; exit 0; }
cp "$work"/packages/cvlan* "$work/root/tmp"
tar -C "$work/root/usr/local" --strip-components=1 -xzf "$archive"
cp deploy/package/{test-inside,machine}.sh nodes/client/src/update/linux.rs "$work/root/tmp"
chroot "$work/root" /bin/bash /tmp/test-inside.sh || fail "see above"
deploy/package/test-fleet.sh "$work/packages"
