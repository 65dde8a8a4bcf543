#!/usr/bin/env bash
# Builds the release files for each architecture that this host supports: deploy/dist.sh OUT [check|compile|package]
# These are archives, packages, software bills of materials and checksums. The build is reproducible.
# VERSION=0.8.1 names a release. Without it, the package version contains the date and the commit, and sorts before the release.
# FAST=1 builds slower programs sooner, for a trial.
# ARCH=x86_64 builds only the native architecture. RELEASE_KEY=FILE signs the files.
# REPO_KEY=FILE and REPO_URL=URL add the packages to the apt and rpm repositories in OUT/repo. See docs/install.md.
# The second argument runs one step. Only `compile` runs the code of dependencies, and it needs no key.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$1 native=$(uname -m) missing=()
built=${CARGO_TARGET_DIR:-$PWD/target}

check() {
  for key in ${RELEASE_KEY:+"$RELEASE_KEY"} ${NEXT_KEY:+"$NEXT_KEY"}; do
    openssl pkey -in "$key" -noout -text | grep ^ED25519 >/dev/null ||
      { echo "$key is not a private Ed25519 key in PEM format; create one with: deploy/package/new-key.sh release release.pem" >&2; exit 2; }
  done
  [ -z "${REPO_KEY-}${REPO_URL-}" ] || deploy/package/repo.sh "$out/repo"
  [[ ${VERSION-} =~ ^([0-9]+(\.[0-9]+)*)?$ ]] || { echo "VERSION=$VERSION: use numbers separated by dots, such as 0.8.1" >&2; exit 2; }
  [[ ${FAST-} =~ ^1?$ ]] || { echo "FAST=$FAST: use FAST=1, or omit it" >&2; exit 2; }
  [[ -z ${FAST-} || -z ${VERSION-} ]] || { echo "FAST=1 is for a trial, and VERSION names a release: omit one of them" >&2; exit 2; }
}

# Installs the cross toolchain: Rust's standard library, a C compiler, and an emulator to test the programs.
prepare() { # ARCH
  [ "$1" != "$native" ] || return 0
  [ -d "$(rustc --print target-libdir --target "$1-unknown-linux-gnu")" ] || rustup target add "$1-unknown-linux-gnu" >&2 || return 1
  deploy/tools.sh "$1-linux-gnu-gcc" "qemu-$1-static"
}
build() { # ARCH FLAGS ARGUMENTS…
  local target=$1-unknown-linux-gnu linker=CARGO_TARGET_${1^^}_UNKNOWN_LINUX_GNU_LINKER also=$2; shift 2
  [[ $target = "$native"* ]] || export "$linker=${target/-unknown/}-gcc"
  # mimalloc contains the time of its compilation. The time is not the commit's, because cargo keeps mimalloc between commits.
  # Cargo hashes the path of a compiler wrapper into the symbols, and that path differs between clones.
  RUSTC_WORKSPACE_WRAPPER='' SOURCE_DATE_EPOCH=0 CFLAGS=$c_flags RUSTFLAGS="$flags $also" cargo build --release --target "$target" "$@"
}

package_version() { # ARCHIVE
  echo "${VERSION:-$(basename "$1" | sed 's/^cvlan-//; s/[+-].*//')~$(TZ=UTC git log -1 --abbrev=8 --format='%cd.%h' --date=format-local:%Y%m%d%H%M)}"
}

# Writes the archives, the static programs and the bills of materials.
compile() {
  # Release files must not contain build paths. Rust embeds the path of its standard library's sources if they are installed.
  library=$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')
  flags='' c_flags=''
  for mapping in "$PWD=/cvlan" "${CARGO_HOME:-$HOME/.cargo}=/cargo" "$built=/target" "$library"; do
    flags+=" --remap-path-prefix=$mapping" c_flags+=" -ffile-prefix-map=$mapping"
  done
  export CVLAN_VERSION=${VERSION-}
  [ -z "${FAST-}" ] || export CARGO_PROFILE_RELEASE_{LTO=off,OPT_LEVEL=s,CODEGEN_UNITS=16}

  archs=()
  for arch in ${ARCH:-$native $([ "$native" = x86_64 ] && echo aarch64 || echo x86_64)}; do
    if prepare "$arch"; then archs+=("$arch"); else missing+=("$arch"); fi
  done
  [[ " ${archs[*]} " = " $native "* ]] || { echo "ARCH has to begin with $native: man pages and completions come from native programs" >&2; exit 2; }
  for arch in "${archs[@]}"; do
    build "$arch" "" -p cvlan-controller -p cvlan-cli -p cvlan-client -p cvlan-vrouter \
      --bin cvlan-api --bin cvlanctl --bin cvlan-machine --bin vrouterd --bin vrouterctl
    build "$arch" "-C target-feature=+crt-static" -p cvlan-client --bin cvlan-machine --target-dir "$built/static"
  done

  mkdir -p "$out"
  rm -rf "$out"/{cvlan*,SHA256SUMS*,release.pub,install}
  native_archive=''
  for arch in "${archs[@]}"; do
    # Man pages and completions come from the native programs.
    archive=$(deploy/release.sh "$built/$arch-unknown-linux-gnu/release" "$out" "$native_archive")
    native_archive=${native_archive:-$archive}
    cp "$built/static/$arch-unknown-linux-gnu/release/cvlan-machine" "$out/cvlan-static-$arch"
  done
  deploy/package/sbom.sh "$(package_version "$native_archive")" "$out" static
}

# Builds and signs the packages. It reads the files of `compile`, and runs none of them.
package() {
  archs=() archives=("$out"/cvlan-[0-9]*-linux-*.tar.gz)
  version=$(package_version "${archives[0]}")
  for archive in "${archives[@]}"; do
    arch=$(basename "${archive##*-}" .tar.gz)
    archs+=("$arch")
    deploy/package/build.sh machine "$archive" "$version" "$out" "$out/cvlan-static-$arch"
  done
  for archive in "${archives[@]}"; do deploy/package/build.sh servers "$archive" "$version" "$out"; done
  rm -r "$out"/{install,cvlan-static-*}
  (cd "$out" && rm -f -- *.sha256 && sha256sum -- cvlan* >SHA256SUMS && cat SHA256SUMS)
  if [ -n "${RELEASE_KEY-}" ]; then
    deploy/package/sign.sh "$out/SHA256SUMS"
    openssl pkey -in "$RELEASE_KEY" -pubout -out "$out/release.pub"
  fi
  if [ -n "${REPO_KEY-}" ]; then
    deploy/package/repo.sh "$out/repo" "$out"/cvlan*.{deb,rpm}
  else
    echo "No apt or rpm repository has these packages, because repositories are always signed. Set REPO_KEY and REPO_URL: see docs/install.md."
  fi

  echo "These files are for ${archs[*]}. Systems with musl, such as Alpine, need the archives that end with -static."
}

case ${2-} in
  '') check; compile; package ;;
  check | compile | package) "$2" ;;
  *) echo "unknown step $2: use check, compile or package" >&2; exit 2 ;;
esac
[ ${#missing[@]} = 0 ] || echo "This host cannot build for ${missing[*]}: see above. Run \`make dist\` on that architecture." >&2
