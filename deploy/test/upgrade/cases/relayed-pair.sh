# shellcheck shell=bash
# A relayed pair keeps working over TCP, and moves to UDP once the controller and both machines are upgraded.
# From: 0.4.0 0.5.0
udp_bytes() { curl -fs "http://$CONTROLLER:9443/metrics" | sed -n 's/^cvlan_relay_udp_bytes_total //p'; }

create_network
start_relayed_pair web db
eventually relays_over tcp web db

upgrade
stays_on_tcp web db
start_machine web
stays_on_tcp web db
test "$(udp_bytes)" = 0

start_machine db
eventually relays_over udp web db
eventually relays_over udp db web
test "$(udp_bytes)" != 0
