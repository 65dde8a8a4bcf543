# shellcheck shell=bash
# A phone keeps its file, and resolves names in a widened range once its vrouter is upgraded.
# From: 0.3.0
# Entry: 0.4.0 Before you widen a range
start_vrouter() {
  start vrouter ip netns exec neighbour vrouterd --endpoint 192.0.2.100:51900 --state-dir "$HOME/vrouter" --socket /run/vrouter.sock "$@"
}
setting() { sed -n "s/^$1 = \([^,]*\).*/\1/p" phone.conf; }
resolves() { prints "$(address_of "$1")" on phone dig +short +time=1 +tries=1 "@$(setting DNS)" "$1.office.internal"; }

create_network --ipv4 10.64.0.0/24
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually cvlanctl gateway set --cvlan office edge
cvlanctl node create phone --config-file phone.conf
add_host phone
start phone ip netns exec phone wireguard-go -f wg0
wg-quick strip ./phone.conf >wg0.conf
eventually on phone wg setconf wg0 wg0.conf
on phone ip address add "$(setting Address)" dev wg0
on phone ip link set wg0 up
on phone ip route replace 10.64.0.0/24 dev wg0
eventually resolves phone

upgrade
start_vrouter
cvlanctl cvlan update office --ipv4 10.64.0.0/22 --yes
# A vrouter that knows this name also knows the new range.
cvlanctl node create tablet --config-file tablet.conf
eventually resolves tablet
