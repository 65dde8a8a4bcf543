#!/bin/sh
# Runs `make dist` in containers, and builds the images. The host needs only Docker or Podman: see `usage`.
# No directory of the host is mounted. Files enter through a pipe and leave through `cp`, so that user namespaces, SELinux
# and the virtual machines of macOS need no special cases.
set -eu

usage() {
  cat <<'END'
Usage: deploy/container/dist.sh [NAME=VALUE…]              build the last commit: dist/ and the three images
       deploy/container/dist.sh new-key release|repo FILE  create a signing key
       deploy/container/dist.sh toolchain                  build only the image cvlan-toolchain

Settings are arguments or environment variables:
  VERSION, FAST, ARCH, RELEASE_KEY, NEXT_KEY, REPO_KEY, REPO_URL
               as for `make dist`: see docs/install.md. VERSION does not run `make soak`.
  TAG          the tag of the images (latest)
  TOOL         docker or podman (the first that responds)
  NETWORK      the network for downloads, such as host
  CACHE        the volume with downloads and compiled code (cvlan-build); delete it for a clean build
  BASE_IMAGE   Debian 12, for example with your mirror or CA certificate
  RUST_IMAGE, NODE_IMAGE
               mirrors of the official images rust and node
  TOOLCHAIN    a copy of cvlan-toolchain, to use instead of building it

Unlike `make dist`, this script hides the keys from dependencies: it signs in a separate container without network or cache.
If rustc ends with SIGKILL, give the engine's virtual machine more memory.
END
}
fail() { echo "$*" >&2; exit 2; }

root=$(CDPATH='' cd -- "$(dirname "$0")/../.." && pwd)
# shellcheck source=engine.sh
. "$root/deploy/container/engine.sh"

build_toolchain() {
  [ -z "${TOOLCHAIN-}" ] || return 0
  TOOLCHAIN=cvlan-toolchain
  echo "Building the image $TOOLCHAIN with $tool" >&2
  "$tool" build ${NETWORK:+"--network=$NETWORK"} -t $TOOLCHAIN -f "$root/deploy/container/toolchain.Containerfile" \
    --build-arg "RUST_VERSION=$(sed -n 's/^channel = "\(.*\)".*/\1/p' "$root/rust-toolchain.toml")" --build-arg "ARCH=${ARCH-}" \
    ${BASE_IMAGE:+"--build-arg=BASE_IMAGE=$BASE_IMAGE"} ${RUST_IMAGE:+"--build-arg=RUST_IMAGE=$RUST_IMAGE"} \
    ${NODE_IMAGE:+"--build-arg=NODE_IMAGE=$NODE_IMAGE"} "$root/deploy/container" >&2 ||
    fail "The toolchain image was not built: see above. If a download failed, try NETWORK=host or a mirror; --help lists the settings."
}

# Under sudo, the files belong to the user who ran sudo.
give_to_caller() { [ "$(id -u)" != 0 ] || [ -z "${SUDO_UID-}" ] || chown -Rh "$SUDO_UID:${SUDO_GID-}" "$1"; } # PATH

new_key() { # KIND FILE
  [ ! -e "$2" ] || fail "$2 exists already; choose another name"
  select_engine docker podman
  build_toolchain
  # The engine's log must not record the key.
  key=$("$tool" run --rm -i --network=none --log-driver=none "$TOOLCHAIN" \
    sh -c "sh -s $1 /tmp/key && cat /tmp/key" <"$root/deploy/package/new-key.sh")
  (umask 077 && printf '%s\n' "$key" >"$2")
  give_to_caller "$2"
}

# Adds a symbolic link to the container's input. tar follows it, so no key is copied on this host.
add_input() { # NAME PATH
  case $2 in /*) ln -s "$2" "$work/input/$1" ;; *) ln -s "$PWD/$2" "$work/input/$1" ;; esac
}
add_key() { # NAME FILE
  [ -n "$2" ] || return 0
  if [ ! -f "$2" ] || [ ! -r "$2" ]; then fail "$1=$2: cannot read this file"; fi
  add_input "keys/$1" "$2"
}
# Adds Git's objects and references. Its configuration may contain credentials, and stays here, as do untracked files.
add_commits() {
  git_directory=$root/.git
  # In a linked work tree, .git is a file that names the directory.
  [ ! -f "$git_directory" ] || git_directory=$(cd "$root" && cd "$(sed 's/^gitdir: //' .git)" && pwd)
  [ -f "$git_directory/HEAD" ] || fail "$root is not a Git clone. The build takes its sources and its version from the last commit."
  # References are copied, so that a commit during the build does not change what the later steps check out.
  cp "$git_directory/HEAD" "$work/input/git"
  [ ! -f "$git_directory/commondir" ] || git_directory=$(cd "$git_directory" && cd "$(cat commondir)" && pwd)
  add_input git/objects "$git_directory/objects"
  for part in refs packed-refs shallow; do
    [ ! -e "$git_directory/$part" ] || cp -RL "$git_directory/$part" "$work/input/git"
  done
  [ -z "$(git -C "$root" --no-optional-locks status --porcelain -uno 2>/dev/null)" ] || echo "NOT BUILT: uncommitted changes" >&2
}

remove_container() {
  [ -n "$container" ] || return 0
  "$tool" kill "$container" >/dev/null 2>&1 || true
  "$tool" rm -f "$container" >/dev/null 2>&1 || true
}

run_container() { # STEP INPUT OPTION…
  step=$1 input=$2
  shift 2
  remove_container
  container=cvlan-$step-$(basename "$work")
  # COPYFILE_DISABLE stops the tar of macOS from adding ._ files. In the background, the engine does not delay the traps.
  COPYFILE_DISABLE=1 tar -C "$work/input" -chf - "$input" |
    "$tool" run -i --name "$container" "$@" --tmpfs /input/keys \
      -e "VERSION=${VERSION-}" -e "FAST=${FAST-}" -e "ARCH=${ARCH-}" -e "REPO_URL=${REPO_URL-}" -e "COMPRESSION=${COMPRESSION-}" \
      "$TOOLCHAIN" bash /usr/local/bin/dist-inside.sh "$step" &
  wait $! || { echo "The build failed: see above. dist/ is unchanged." >&2; exit 1; }
}

# Only `compile` runs the code of dependencies, so it receives no key. The steps with keys have no network and no cache.
run_steps() {
  run_container check . --network=none
  run_container compile git ${NETWORK:+"--network=$NETWORK"} -v "${CACHE:-cvlan-build}:/cache"
  # The result stays an archive, because `tar -h` would follow its links on this host.
  "$tool" cp "$container:/output" - >"$work/input/compiled.tar"
  run_container package . --network=none
}

build() {
  container=
  work=$(mktemp -d)
  trap 'remove_container; rm -rf "$work"' EXIT
  trap 'exit 130' INT TERM HUP
  mkdir -p "$work/input/keys" "$work/input/git" "$work/context"
  add_commits
  add_key RELEASE_KEY "${RELEASE_KEY-}"
  add_key NEXT_KEY "${NEXT_KEY-}"
  add_key REPO_KEY "${REPO_KEY-}"
  [ -z "${REPO_KEY-}" ] || [ ! -d "$root/dist/repo" ] || add_input repo "$root/dist/repo"
  select_engine docker podman
  { mkdir -p "$root/dist" && [ -w "$root/dist" ]; } || fail "cannot write to $root/dist; remove it, or change its owner"
  build_toolchain
  run_steps

  "$tool" cp "$container:/output" "$work/output"
  rm -f "$root"/dist/cvlan* "$root"/dist/SHA256SUMS* "$root/dist/release.pub"
  cp -R "$work/output/dist/." "$root/dist"
  give_to_caller "$root/dist"
  tar -C "$work/context" -xpf "$work/output/context.tar"
  build_images "$work/context" "${TAG:-latest}" >/dev/null
  echo "Built $root/dist, and the images cvlan-controller, cvlan-machine and cvlan-gateway with the tag ${TAG:-latest}."
  [ -z "${VERSION-}" ] || echo "NOT TESTED: run \`make soak\` on this commit before you publish $VERSION." >&2
}

# Moves the settings from the arguments into the environment.
for argument; do
  shift
  case ${argument%%=*} in
    "$argument") set -- "$@" "$argument" ;;
    VERSION | FAST | ARCH | RELEASE_KEY | NEXT_KEY | REPO_KEY | REPO_URL | TAG | TOOL | NETWORK | CACHE | BASE_IMAGE | RUST_IMAGE | NODE_IMAGE | TOOLCHAIN)
      export "${argument?}" ;;
    *) fail "${argument%%=*} is not a setting; --help lists them" ;;
  esac
done
for arch in ${ARCH-}; do
  case $arch in x86_64 | aarch64) ;; *) fail "ARCH=$ARCH: use x86_64, aarch64 or both" ;; esac
done

case $#:${1-}:${2-} in
  0::) build ;;
  1:toolchain:) select_engine docker podman; build_toolchain ;;
  3:new-key:release | 3:new-key:repo) new_key "$2" "$3" ;;
  1:-h: | 1:--help:) usage ;;
  *) usage >&2; exit 2 ;;
esac
