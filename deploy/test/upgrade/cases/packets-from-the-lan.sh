# shellcheck shell=bash
# A neighbour reaches a machine's CVLAN address outside the tunnel only on a trusted interface.
# From: 0.2.0
# Entry: 0.3.0 Machines that receive packets for their CVLAN addresses outside the tunnel
create_network
start_machine web
web=$(address_of web)
on neighbour ip route add "$web" via 192.0.2.101
eventually reaches neighbour "$web"

upgrade
start_machine web
eventually fails reaches neighbour "$web"
eventually cli web set --trusted-interfaces eth0
eventually reaches neighbour "$web"
