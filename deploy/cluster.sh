#!/usr/bin/env bash
# `make cluster`: a cluster of three controllers on loopback, for experiments. ONCE=1 exits at the end.
# The script always cleans up.
set -uo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
bin=${CARGO_TARGET_DIR:-$root/target}/debug
api_port=${CLUSTER_API_PORT:-8443} node_port=${CLUSTER_NODE_PORT:-8444}
cluster_port=${CLUSTER_PORT:-8445} metrics_port=${CLUSTER_METRICS_PORT:-9443}
work=$(mktemp -d "${TMPDIR:-/tmp}/cvlan-cluster.XXXXXX")
export CVLAN_CONTEXT_DIR=$work/context
unset CVLAN_URL CVLAN_TENANT CVLAN_API_KEY # they may belong to a real cluster

bold=$(tput bold 2>/dev/null || true) plain=$(tput sgr0 2>/dev/null || true)
ok() { printf '  ✓ %s\n' "$1"; }
fail() {
  printf '\n  ✗ %s\n' "$1" >&2
  for log in "$work"/*.log; do [ -s "$log" ] && { printf '\n--- %s\n' "$(basename "$log")"; tail -n 25 "$log"; } >&2; done
  exit 1
}
# shellcheck source=deploy/members.sh
. "$root/deploy/members.sh"

cleanup() {
  local code=$?
  trap - EXIT INT TERM
  members_stop
  sleep 1
  members_end
  wait 2>/dev/null
  rm -rf "$work"
  exit $code
}
trap cleanup EXIT
trap 'exit 130' INT TERM

printf '%s▸ Three controllers, each with its own data directory%s\n' "$bold" "$plain"
founder_start
ok "founder is ready on $url"
others_join
ok "m2 and m3 have joined as voters"
echo
ctl cluster status | sed 's/^/  /'
cat <<TXT

  ${bold}Web UI${plain}     $url   https://127.0.0.1:$(port "$api_port" 2)   https://127.0.0.1:$(port "$api_port" 3)
             user admin, password $password
  Processes  founder ${member_pid[1]}   m2 ${member_pid[2]}   m3 ${member_pid[3]}
  Logs       $work/api1.log   $work/api2.log   $work/api3.log

  Try, in another terminal:
    export CVLAN_CONTEXT_DIR=$CVLAN_CONTEXT_DIR PATH=$bin:\$PATH
    cvlanctl cluster status
    cvlanctl tenant create acme
    kill -9 ${member_pid[1]} && cvlanctl tenant create other     # cvlanctl fails over to the new leader
    cvlanctl cluster transfer m3
TXT
[ -n "${ONCE:-}" ] && exit 0
printf '\n  Everything stays up until Ctrl-C.\n'
while :; do sleep 1; done
