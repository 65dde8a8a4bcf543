# shellcheck shell=bash
# Upgraded machines relay over TCP with a released controller. They move to UDP after its upgrade, without a restart.
# From: 0.4.0 0.5.0
create_network
start_relayed_pair web db
eventually relays_over tcp web db

# The controller keeps running, and its own cvlanctl manages it.
cvlanctl() { released cvlanctl "$@"; }
use new
start_machine web
start_machine db
stays_on_tcp web db

upgrade
eventually relays_over udp web db
eventually relays_over udp db web
