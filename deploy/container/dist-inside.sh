#!/usr/bin/env bash
# The part of dist.sh that runs in a container: dist-inside.sh check|compile|package
# It reads a tar file with git/, and writes /output. `check` and `package` also receive keys/ and repo/, and `package` compiled.tar.
set -euo pipefail
tar -C /input --no-same-owner --warning=no-unknown-keyword -x

check_out() { # DIRECTORY
  git -c init.defaultBranch=main init -q "$1"
  cd "$1"
  git fetch -q --depth 1 /input/git HEAD ||
    { echo "Cannot read the last commit. Build in an ordinary clone: no --shared, --filter or reftable." >&2; exit 1; }
  git checkout -q --force --detach FETCH_HEAD
}

compile() {
  exec 9>/cache/lock
  flock -n 9 || { echo "Waiting for another build that uses this cache"; flock 9; }
  # Cargo compares modification times. In a persistent checkout, Git rewrites only the files that differ.
  check_out /cache/source
  git clean -qxffd -e /ui/node_modules
  echo "Building $(git log -1 --format='%h %s')"
  make --no-print-directory ui
  deploy/dist.sh /output/dist compile
  mkdir /context
  deploy/container/context.sh "$CARGO_TARGET_DIR/$(uname -m)-unknown-linux-gnu/release" /context
  # An archive keeps the modes and links that `cp` might change on the host.
  tar -C /context -cf /output/context.tar .
}

# Dependencies can write these archives. A symbolic link could copy a key into a package, and rpmbuild runs macros in file names.
check_archive() { # FILE
  local unsafe
  unsafe=$(tar -tvf "$1" | sed '/^[-dh]/d' && tar -tf "$1" | LC_ALL=C sed '\|^[A-Za-z0-9._+~@/-]*$|d')
  [ -z "$unsafe" ] || { echo "$1 must contain only ordinary files with plain names, but has: $unsafe" >&2; exit 1; }
}

import_compiled() {
  check_archive /input/compiled.tar
  mkdir /compiled
  tar -C /compiled --no-same-owner --strip-components=1 -xf /input/compiled.tar
  for archive in /compiled/dist/cvlan*.tar.gz; do check_archive "$archive"; done
  mv /compiled/dist/cvlan{*.tar.gz,*.cdx.json,-static-*} /output/dist
  mv /compiled/context.tar /output
}

# The scripts come from a new checkout, because dependencies can change the one in the cache.
run_with_keys() { # STEP
  # /input/keys is a tmpfs, so no key reaches a layer.
  for key in RELEASE_KEY NEXT_KEY REPO_KEY; do
    [ ! -e /input/keys/$key ] || export "$key=/input/keys/$key"
  done
  [ ! -d /input/repo ] || mv /input/repo /output/dist
  check_out /source
  deploy/dist.sh /output/dist "$1"
}

mkdir -p /output/dist
case $1 in
  check) run_with_keys check ;;
  compile) compile ;;
  package) import_compiled; run_with_keys package ;;
  *) echo "unknown step $1: use check, compile or package" >&2; exit 2 ;;
esac
