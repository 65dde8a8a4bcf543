#!/usr/bin/env bash
# Regenerates nodes/client/hot-functions.txt, as root: deploy/hot-functions.sh OPTIMISED_CVLAN_MACHINE
# It runs the demo with that program under Callgrind. The demo's other programs come from `make build`.
set -euo pipefail
machine=$(realpath "${1:?name an optimised cvlan-machine, such as target/release/cvlan-machine}")
cd "$(dirname "$0")/.."
. deploy/test/lib.sh
deploy/tools.sh valgrind
export LC_ALL=C
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/debug"
ln -s "$(realpath "${CARGO_TARGET_DIR:-target}")"/debug/{cvlan-api,cvlanctl,cvlancli} "$work/debug"
for daemon in cvland cvlan-ctrl; do
  ln -s "$machine" "$work/$daemon"
  # A subcommand, such as `status`, is no daemon. Periodic dumps survive the demo's SIGKILL.
  install /dev/stdin "$work/debug/$daemon" <<END
#!/bin/sh
case "\$1" in [a-z]*) exec "$work/$daemon" "\$@" ;; esac
exec valgrind -q --tool=callgrind --demangle=no --compress-strings=no --dump-every-bb=1000000 --vgdb=no \\
  --callgrind-out-file="$work/calls.%p" "$work/$daemon" "\$@"
END
done
CARGO_TARGET_DIR=$work ONCE=1 isolated deploy/demo.sh

# Rust's hash and the compilers' suffixes differ between builds.
sed -n 's/^fn=//p' "$work"/calls.* | sort -u | comm -12 - <(nm -j --defined-only "$machine" | sort -u) |
  sed -E 's/17h[0-9a-f]{16}E.*/17h*/; s/\.(llvm|part|isra|constprop|cold)\b.*/*/' | sort -u >nodes/client/hot-functions.txt
