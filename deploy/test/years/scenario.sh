# shellcheck shell=bash
# A voter, a learner, a gateway, two machines and a phone pass through 12 years. Each kind of program is off for 13 months once.
RANGE=10.64.0.0/24
day=0

pass() { pass_days "$1"; day=$((day + $1)); } # DAYS
# A step is shorter than the life of a controller's certificate, so running programs renew in time.
run_for_13_months() { for _ in {1..7}; do pass 57; eventually log_in_as_admin; done; }

# The clock of wireguard-go does not move, so it has to be told that its session is over.
phone_reaches_web() { on phone wg setconf phone phone.wg && on phone ping -nc 1 -w 3 "$web"; }
# cvlanctl would fail over to the voter. The clock of curl does not move, so it cannot verify the certificate.
learner_has() { # GROUP
  local token
  token=$(jq -R '{name: "admin", password: .}' admin-password | learner_api auth/login --json @- | jq -er .accessToken) &&
    learner_api "tenants/acme/groups/$1" --oauth2-bearer "$token"
}
learner_api() { curl -fsSk -m 20 "https://192.0.2.2:8443/api/v1/$1" "${@:2}"; } # PATH [FLAG of curl…]
has_peer() { cli "$1" status -o json | jq -e --arg name "$2" "any(.peers[]; .name == \$name) == $3"; } # HOST PEER true|false
warns_of() { # [TEXT…]: `status` has exactly these warnings, apart from the missing backups
  local text
  cvlanctl status >shown || return
  sed -n '/backup/d; /^WARNING/p' shown | tee warnings
  for text in "$@"; do grep -q "$text" warnings || return; done
  [ "$(wc -l <warnings)" = $# ]
}

# Each loss of access follows a success, so that it cannot stem from a broken tunnel.
check() { # PHASE [WARNING…]
  eventually log_in_as_admin
  eventually is_connected web
  eventually is_connected laptop
  eventually vrouter_is_connected
  eventually reaches laptop "$web"
  cvlanctl policy deny node:laptop node:web all --name closed
  eventually fails reaches laptop "$web"
  cvlanctl policy delete closed --yes
  eventually reaches laptop "$web"

  eventually phone_reaches_web
  cvlanctl node disable phone
  eventually fails reaches phone "$web"
  cvlanctl node enable phone
  eventually has_peer laptop web true
  cvlanctl node disable web
  eventually has_peer laptop web false
  cvlanctl node enable web
  eventually is_connected web

  cvlanctl group create "day-$day"
  eventually learner_has "day-$day"
  eventually warns_of "${@:2}"
  echo "passed: day $day, $1" >&3
}

use_movable_clock
create_network --ipv4 $RANGE
add_controller 2
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually cvlanctl gateway set --cvlan office edge
start_machine web
start_machine laptop
start_device phone $RANGE
web=$(address_of web)
check "a new installation"

run_for_13_months
check "everything was on"

stop laptop-ctrl
stop laptop-cvland
run_for_13_months
start_machine laptop
check "a machine was off"

stop vrouter
run_for_13_months
start_vrouter
check "the vrouter was off"

stop controller-2
run_for_13_months
start_controller 2
check "the learner was off"

# The learner keeps running, and its certificate expires meanwhile.
stop controller-1
pass 399
start_controller 1
check "the voter was off"

for program in {web,laptop}-{ctrl,cvland} vrouter controller-{2,1}; do stop "$program"; done
pass 399
start_vrouter
for machine in web laptop; do start_machine $machine; done
for controller in 1 2; do start_controller $controller; done
check "everything was off"

add_provider
key=$(cvlanctl api-key create sync --role tenantadmin --scope provision:corp -o name)
printf 'email\nann@example.com\n' | CVLAN_API_KEY=$key cvlanctl -t acme user sync - --provider corp --yes
run_for_13_months
check "the key for provisioning has expired" "API key sync has expired"

cvlanctl api-key delete sync --yes
run_for_13_months
check "the key for provisioning is gone" "provider corp has no valid API key"

cvlanctl provider update corp --manual-provisioning
cvlanctl cluster ca replace --yes
run_for_13_months
check "the CA was replaced" "cluster ca retire"

cvlanctl cluster ca retire --yes
run_for_13_months
check "the former CA was retired"

stop vrouter
stop laptop-ctrl
run_for_13_months
eventually prints 'inet ' ip -n laptop address show cvlan0
cvlanctl vrouter remove edge --yes
cvlanctl node delete laptop --yes
start_vrouter
start_agent laptop
eventually grep 'ERROR.*this vrouter was removed' vrouter.log
eventually grep 'ERROR.*this node was deleted' laptop-ctrl.log
eventually fails prints 'inet ' ip -n laptop address show cvlan0
echo "passed: day $day, a vrouter and a machine learned of their removal" >&3
