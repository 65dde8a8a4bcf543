#!/usr/bin/env bash
# Builds the images cvlan-controller, cvlan-machine and cvlan-gateway: deploy/container/build.sh PROGRAMS [TAG]
# PROGRAMS is the output directory of `make release`, target/release.
# TOOL is docker, podman or buildah; the default is the first one installed. The images are reproducible on the same system.
set -euo pipefail
programs=$1 tag=${2:-latest}
here=$(dirname "$0")
tool=${TOOL:-$(for tool in docker podman buildah; do command -v $tool >/dev/null && echo $tool && break; done)}
[ -n "$tool" ] || { echo "install docker, podman or buildah first" >&2; exit 1; }
umask 022
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT

add() { # ROLE PROGRAM…: copies the programs and their shared libraries
  local role=$1 program library; shift
  mkdir -p "$context/$role/usr/bin"
  for program in "$@"; do
    strip --strip-debug -o "$context/$role/usr/bin/${program##*/}" "$program"
    chmod 755 "$context/$role/usr/bin/${program##*/}"
    # A static program has none.
    for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*' || true); do
      [ ! -e "$context/base$library" ] || continue
      mkdir -p "$context/$role$(dirname "$library")"
      cp -L "$library" "$context/$role$library"
    done
  done
}

mkdir -p "$context"/base/{etc/ssl/certs,run,tmp,var/lib} "$context"/data
ln -s ../run "$context/base/var/run"
chmod 1777 "$context/base/tmp"
cp -L /etc/ssl/certs/ca-certificates.crt "$context/base/etc/ssl/certs/"
echo 'hosts: files dns' >"$context/base/etc/nsswitch.conf"
echo 'cvlan:x:65532:65532::/:/' >"$context/base/etc/passwd"
add controller "$programs/cvlan-api" "$programs/cvlanctl"
# cvland needs nft on a subnet router or an exit node.
add machine "$programs/cvlan-machine" "$(PATH=$PATH:/usr/sbin command -v nft)"
mv "$context"/machine/usr/bin/{cvlan-machine,cvland}
for program in cvlan-ctrl cvlancli; do ln -s cvland "$context/machine/usr/bin/$program"; done
add gateway "$programs"/{vrouterd,vrouterctl}

for role in controller machine gateway; do
  build=build
  options=()
  [ "$tool" = docker ] || options=(--timestamp 0)
  "$tool" $build -q "${options[@]}" --target $role -t "cvlan-$role:$tag" -f "$here/Containerfile" "$context"
done
