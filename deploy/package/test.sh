#!/usr/bin/env bash
# Builds the release archive and the packages: deploy/package/test.sh PROGRAMS [SUITE [BUILD]]
# It installs, upgrades and removes them in an overlay of this host's files. Then test-fleet.sh runs SUITE under systemd.
# The suite `install` also installs from the apt and rpm repositories, and runs the commands of docs/getting-started.md.
# Runs with the same directory BUILD share one build of the packages.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
export COMPRESSION=1
programs=$1
suite=${2:-lifecycle}
work=$(mktemp -d)
build=${3:-$work}
trap 'mountpoint -q "$work/root" && umount "$work/root"; rm -rf "$work"' EXIT
fail() { echo "packages: $*" >&2; exit 1; }

exec 9>"$build/lock"
flock 9
if [ ! -e "$build/archive-path" ]; then
  archive=$(deploy/release.sh "$programs" "$build/archive")
  deploy/package/build.sh machine "$archive" 1.0 "$build/packages" >/dev/null
  deploy/package/build.sh servers "$archive" 1.0 "$build/packages" >/dev/null
  deploy/package/build.sh machine "$archive" 1.1 "$build/packages" >/dev/null
  echo "$archive" >"$build/archive-path"
fi
exec 9>&-
archive=$(cat "$build/archive-path")

[ "$suite" != story ] || { deploy/package/test-story.sh "$build/packages"; exit; }
# The other suites test the maintainer scripts.
if [ "$suite" = fleet ]; then
  deploy/package/test-fleet.sh "$build/packages" "$suite"
  exit
fi

[ "$(id -u)" = 0 ] || { skip "only root can install packages, so the maintainer scripts were not tested"; exit 0; }
mkdir "$work"/{upper,overlay,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$work/upper,workdir=$work/overlay" "$work/root" 2>/dev/null ||
  { skip "this host cannot mount an overlay, so the maintainer scripts were not tested"; exit 0; }
cp "$build"/packages/cvlan* "$work/root/tmp"
tar -C "$work/root/usr/local" --strip-components=1 -xzf "$archive"
cp deploy/package/{test-inside,machine}.sh nodes/client/src/update/linux.rs "$work/root/tmp"
chroot "$work/root" /bin/bash /tmp/test-inside.sh || fail "see above"
[ "$suite" != install ] || deploy/package/test-repo.sh "$build/packages"
deploy/package/test-fleet.sh "$build/packages" "$suite"
[ "$suite" != install ] || deploy/package/test-getting-started.sh "$build/packages"
