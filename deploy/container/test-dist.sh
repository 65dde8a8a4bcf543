#!/usr/bin/env bash
# Builds dist/ and the images with dist.sh and Podman: deploy/container/test-dist.sh PROGRAMS
# An optimised build takes over an hour, so PROGRAMS stand in for its result, and the container compiles only one small crate.
# COMPILE=1 compiles everything instead. The test builds the last commit, with the working tree's deploy/ and Makefile.
# It needs `deploy/test/install.sh builder`.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
programs=$(realpath "$1")
[ "$(id -u)" = 0 ] || { skip "only root can import the base images, so the build in a container was not tested"; exit 0; }
. deploy/container/test-engine.sh
unset VERSION RELEASE_KEY NEXT_KEY REPO_KEY REPO_URL TOOLCHAIN
export CACHE=compiled TAG=test COMPRESSION=1
work=$(mktemp -d)
trap 'rm -rf "$work"; podman rmi -f cvlan-{controller,machine,gateway}:test >/dev/null 2>&1 || true' EXIT
clone="$work/a clone"
owner=4321

fail() { cat "$work/output" >&2; echo "dist.sh: $*" >&2; exit 1; }
passes() { "$@" >"$work/output" 2>&1 || fail "failed: $*"; }
refuses() { # PATTERN COMMAND…
  if "${@:2}" >"$work/output" 2>&1; then fail "succeeded: ${*:2}"; fi
  grep -qE "$1" "$work/output" || fail "expected /$1/ from: ${*:2}"
}
dist() { SUDO_UID=$owner SUDO_GID=$owner sh "$clone/deploy/container/dist.sh" "$@"; }
in_cache() { podman run --rm -i --network none -v "$CACHE:/cache" cvlan-toolchain "$@"; }

# The image looks for cargo in the cache first. This cargo also records what a build script can see, and breaks a signing script.
install_stand_ins() {
  CACHE=stand-ins
  tar -C "$programs" -ch cvlan-api cvlanctl cvlan-machine vrouterd vrouterctl |
    in_cache sh -c 'mkdir -p /cache/programs /cache/cargo/bin && tar -C /cache/programs -x'
  in_cache rm -f /cache/visible
  in_cache install /dev/stdin /cache/cargo/bin/cargo <<'END'
#!/bin/bash
set -e
cargo=/usr/local/cargo/bin/cargo target=$(uname -m)-unknown-linux-gnu
[ "$1" = build ] || exec $cargo "$@"
{ env; find /input -path '/input/git/*' -prune -o -print; } >/cache/visible
echo 'exit 1' >deploy/package/sign.sh
if [[ $RUSTFLAGS = *crt-static* ]]; then
  mkdir -p "/cache/target/static/$target/release"
  rustc $RUSTFLAGS -o "/cache/target/static/$target/release/cvlan-machine" - <<<'fn main() {}'
else
  $cargo metadata --locked --format-version 1 >/dev/null
  $cargo build --locked --release --target "$target" -p cvlan-version
  ln -f /cache/programs/* "/cache/target/$target/release"
fi
END
}

make_clone() {
  git -c advice.detachedHead=false clone -q --depth 1 "file://$PWD" "$work/main"
  git -C "$work/main" worktree add -q --detach "$clone"
  cp -a deploy Makefile "$clone"
  git -C "$clone" add deploy Makefile
  git -C "$clone" -c user.name=test -c user.email=test@example.net commit -q --allow-empty -m 'Test the working tree'
}

check_refusals() {
  refuses 'is not a setting' dist RELEASEKEY=release.pem
  refuses 'use x86_64, aarch64' dist ARCH=amd64
  refuses 'cannot read this file' dist RELEASE_KEY=missing.pem
  refuses 'No container engine is installed' dist TOOL=missing
  refuses 'No container engine responds' dist TOOL=false
  refuses 'exists already' dist new-key repo repo.asc
  refuses 'give the address' dist REPO_KEY=repo.asc
  [ "$(<"$clone/dist/cvlan_0.1_all.deb")" = stale ] || fail "a failed build has changed dist/"
}

check_files() (
  cd "$clone/dist"
  passes sha256sum -c SHA256SUMS
  passes openssl pkeyutl -verify -pubin -inkey release.pub -rawin -in SHA256SUMS -sigfile SHA256SUMS.sig
  passes ls cvlan{,-controller,-gateway}{_[0-9]*.deb,-[0-9]*.rpm,_*.cdx.json} cvlan-machine-*-static.tar.gz \
    repo/{apt/dists/stable/InRelease,rpm/repodata/repomd.xml.asc}
  passes jq -e '.components | length > 100' cvlan-controller_*.cdx.json
  [ ! -e cvlan_0.1_all.deb ] || fail "a file of the previous build has stayed"
  [ "$(grep -c '^Package: ' "repo/apt/dists/stable/main/binary-$(dpkg --print-architecture)/Packages")" = 4 ] ||
    fail "the repository must have three new packages and the earlier one"
  [ -z "$(find . "$work"/{release.pem,repo.asc} ! -user $owner)" ] || fail "files do not belong to the caller"
)

check_images() {
  passes podman run --rm --network none cvlan-controller:test cvlan-api --version
  passes podman run --rm --network none cvlan-machine:test cvlancli --version
  passes podman run --rm --network none cvlan-gateway:test vrouterd --version
  [ -z "$(podman ps -aq)" ] || fail "a container has stayed"
}

finds_nothing() { # GREP…
  local status=0
  "$@" >"$work/output" 2>&1 || status=$?
  [ $status = 1 ] || fail "a private key has stayed, or this has failed: $*"
}

check_keys_are_gone() {
  [ "$(stat -c %a release.pem repo.asc | sort -u)" = 600 ] || fail "other users can read a key"
  { sed -n 2p release.pem && sed -n 12p repo.asc; } >secrets
  finds_nothing grep -rlFf secrets "$clone/dist"
  finds_nothing in_cache grep -rlFf - /cache --exclude-dir={registry,programs,release,node_modules} <secrets
}

check_compile_has_no_key() {
  passes in_cache grep -x /input/git /cache/visible
  finds_nothing in_cache grep -E '^(RELEASE|NEXT|REPO)_KEY=|^/input/(keys/|repo)' /cache/visible
}

package_crafted() { # link|file NAME: runs the step `package` on an archive with this file
  rm -rf crafted
  mkdir -p crafted/{tree,output/dist}
  if [ "$1" = link ]; then ln -s /input/keys/RELEASE_KEY "crafted/tree/$2"; else touch "crafted/tree/$2"; fi
  tar -C crafted -czf crafted/output/dist/cvlan-1-linux-x86_64.tar.gz tree
  tar -C crafted -cf crafted/compiled.tar output
  tar -C crafted -c compiled.tar | podman run --rm -i --network none --tmpfs /input/keys cvlan-toolchain bash /usr/local/bin/dist-inside.sh package
}

# The repository of an earlier build.
publish_earlier_version() {
  mkdir -p earlier/DEBIAN
  printf '%s\n' 'Package: cvlan' 'Version: 0.1' 'Architecture: all' 'Maintainer: none' 'Description: empty' >earlier/DEBIAN/control
  passes dpkg-deb -b earlier cvlan_0.1_all.deb
  REPO_KEY=repo.asc REPO_URL=$url passes "$clone/deploy/package/repo.sh" "$clone/dist/repo" cvlan_0.1_all.deb
  echo stale >"$clone/dist/cvlan_0.1_all.deb"
}

url=https://packages.example.net
podman run --rm --network none "$BASE_IMAGE" true 2>"$work/output" ||
  { skip "this host cannot run containers, so the build in one was not tested: $(tail -1 "$work/output")"; exit 0; }
make_clone
cd "$work"
passes dist new-key release release.pem
passes dist new-key repo repo.asc
[ -n "${COMPILE-}" ] || install_stand_ins
publish_earlier_version
check_refusals
refuses 'only ordinary files.*README.md' package_crafted link README.md
refuses 'only ordinary files.*%' package_crafted file '%(true)'
passes dist RELEASE_KEY=release.pem REPO_KEY=repo.asc REPO_URL=$url
if grep 'Installing missing packages' "$work/output"; then fail "the toolchain image lacks packages"; fi
check_files
check_images
check_keys_are_gone
[ -n "${COMPILE-}" ] || check_compile_has_no_key
echo "dist.sh: passed"
