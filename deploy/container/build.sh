#!/usr/bin/env bash
# Builds the images cvlan-controller, cvlan-machine and cvlan-gateway: deploy/container/build.sh PROGRAMS [TAG]
# PROGRAMS is the output directory of `make release`, target/release.
# TOOL is docker, podman or buildah; the default is the first one that responds. The images are reproducible on the same system.
set -euo pipefail
programs=$1 tag=${2:-latest}
here=$(dirname "$0")
# shellcheck source=engine.sh
. "$here/engine.sh"
select_engine docker podman buildah
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT

"$here/context.sh" "$programs" "$context"
build_images "$context" "$tag"
