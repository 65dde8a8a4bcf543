#!/usr/bin/env bash
# Runs the recipes of docs/automation.md as printed, with a real controller, agents and Ansible: deploy/recipes/test.sh PROGRAMS
# PROGRAMS is a directory with built programs, such as target/debug. JOBS is the number of CI jobs.
set -euo pipefail
cd "$(dirname "$0")/../.."
bin=$(realpath "$1") manual=$PWD/docs/automation.md
. deploy/test/lib.sh
# The recipes use fixed ports.
[ -n "${INSIDE-}" ] || { INSIDE=1 isolated deploy/recipes/test.sh "$bin"; exit; }

work=$(mktemp -d) api_port=28443 node_port=28444 cluster_port=28445 metrics_port=29443
fail() { echo "FAILED: $1" >&2; tail -n 15 "$work"/*.log >&2; exit 1; }
. deploy/members.sh
trap 'jobs -p | xargs -r kill 2>/dev/null || true; wait; rm -rf "$work"' EXIT
unset "${!CVLAN_@}"
export PATH=$bin:$PATH CVLAN_CONTEXT_DIR=$work/context TMPDIR=$work/tmp LC_ALL=C.UTF-8
export ANSIBLE_HOME=$work/ansible ANSIBLE_INVENTORY_UNPARSED_FAILED=1 JOIN_TIMEOUT=$WAIT_TIMEOUT
cd "$work"
mkdir tmp

# Writes each code block of the manual to the file that its info string names: file=NAME, run=NAME or output=NAME.
awk '/^```/ { if (open) { open = 0 } else { open = 1; name = $2; sub(/^file=/, "", name) }; next } open && name { print > name }' "$manual"
# Runs a block without capabilities, so that a recipe cannot depend on them even if root runs the test.
unprivileged=()
[ "$(id -u)" != 0 ] || unprivileged=(setpriv --bounding-set -all --inh-caps -all)
run() { echo "run=$1" >>ran; "${unprivileged[@]}" sh -e "run=$1" 2>>recipes.log; } # NAME

machine_start() { # NAME NUMBER TOKEN-OPTION…
  local -x CVLAN_STATE_DIR=$work/$1/ctrl CVLAN_CVLAND_SOCKET=$work/$1/cvland.sock CVLAN_TOKEN
  CVLAN_TOKEN=$(ctl token create --cvlan office --expires 1h -o name "${@:3}")
  mkdir "$1"
  cvland --userspace --state-dir "$1/cvland" --listen-port $((28500 + $2)) --proxy-listen 127.0.0.1:$((28600 + $2)) \
    --publish 80:127.0.0.1:$metrics_port 2>>"$1.log" &
  cvlan-ctrl --hostname "$1" 2>>"$1.log" &
  until_true "$1 is online" has_state "$1" online
}
has_state() { [ "$(ctl node get "$1" -o json | jq -r .state)" = "$2" ]; } # NAME STATE
job_nodes_are() { [ "$(ctl node list --tag ci -o json | jq '.items | length')" = "$1" ]; } # COUNT

founder_start
ctl tenant create main >/dev/null
ctl cvlan create office --ipv4 10.64.0.0/16 >/dev/null
reader=$(ctl api-key create ansible --role readonly -o name)
CVLAN_API_KEY=$(ctl api-key create ci --role member -o name)
unset CVLAN_CONTEXT_DIR XDG_CONFIG_HOME
export CVLAN_URL=$url CVLAN_CA_PIN=$pin CVLAN_TENANT=main CVLAN_API_KEY HOME=$work/missing

machine_start db 1
kill $!
until_true "db is offline" has_state db offline
machine_start web 2 --tag web-server

CVLAN_TOKEN=$(run token) || fail "the recipe creates no token"
export CVLAN_TOKEN
for job in $(seq "${JOBS:-3}"); do
  run job >response || fail "job $job"
  [ "$(cat response)" = "$(curl -fsS "http://127.0.0.1:$metrics_port/readyz")" ] || fail "job $job printed: $(cat response)"
  job_nodes_are 0 || fail "job $job left its node"
done
status=0
./with-cvlan sh -c 'exit 7' 2>>recipes.log || status=$?
{ [ $status = 7 ] && job_nodes_are 0; } || fail "a failing job exited with $status, or left its node"
[ "$(echo input | ./with-cvlan cat 2>>recipes.log)" = input ] || fail "a job lost its standard input"
# A CI system cancels a job by signalling the script, or its process group.
for group in '' -; do
  rm -f started
  setsid ./with-cvlan sh -c 'touch started; exec sleep 3600' 2>>recipes.log &
  until_true "the job runs" test -e started
  job_nodes_are 1 || fail "a running job has no node"
  kill -- "$group$!"
  until_true "a cancelled job leaves" job_nodes_are 0
  wait $! && fail "a cancelled job succeeded"
done
CVLAN_TOKEN=invalid ./with-cvlan touch ran-anyway 2>>recipes.log && fail "a job with an invalid token succeeded"
[ ! -e ran-anyway ] || fail "a job ran without a tunnel"
[ -z "$(ls tmp)" ] || fail "jobs left files: $(ls tmp)"
echo "${JOBS:-3} CI jobs reached web; they, a failing job and cancelled jobs left no node"

if ! command -v ansible-inventory >/dev/null; then skip "the Ansible recipe: ansible-core is not installed"; exit; fi
# A page holds 1,000 nodes. These devices sort between the two machines, so web is on the second page.
{ echo name,wgPublicKey,cvlan; for n in $(seq 1000); do printf 'device-%s,%042dA=,office\n' "$n" "${n}1"; done; } >devices.csv
ctl node import devices.csv >/dev/null 2>>recipes.log || fail "the import of devices"
[ "$(ctl node list -o name | sed -n 1002p)" = web ] || fail "web is not on the second page"
CVLAN_API_KEY=$reader run ansible </dev/null >graph || fail "the Ansible recipe"
diff -u output=ansible graph || fail "Ansible's output differs from the manual"
address=$(ansible-inventory -i inventory --host web.office.internal </dev/null 2>>recipes.log | jq -r .ansible_host)
[ "$address" = "$(ctl node get web -o json | jq -r .ipv4)" ] || fail "Ansible has the address $address for web"
CVLAN_API_KEY='' ./inventory 2>>recipes.log && fail "the inventory succeeded although cvlanctl failed"
echo "Ansible reads the inventory"

diff <(sort -u ran) <(printf '%s\n' run=*) || fail "the manual has a recipe that this test does not run"
[ ! -e "$HOME" ] || fail "a recipe created the home directory"
