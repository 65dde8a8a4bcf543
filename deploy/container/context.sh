#!/usr/bin/env bash
# Fills an empty directory with the build context of the images: deploy/container/context.sh PROGRAMS CONTEXT
# It copies this system's libraries, so run it where the programs were built.
set -euo pipefail
programs=$1 context=$2
umask 022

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
cp "$(dirname "$0")/Containerfile" "$context"
