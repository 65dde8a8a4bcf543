# shellcheck shell=bash
# A private subnet behind an exit node needs a route of its own.
# From: 0.1.0
# Entry: 0.2.0 Exit nodes
create_network
start_machine router
start_machine web
add_subnet router printer 192.168.7
cvlanctl route add 0.0.0.0/0 --via router
eventually cli web exit router
eventually reaches web 192.168.7.2

upgrade
raise_level
start_machine router
start_machine web
eventually reaches web "$(address_of router)"
eventually routes_into web cvlan0 192.168.7.2
fails reaches web 192.168.7.2
cvlanctl route add 192.168.7.0/24 --via router
eventually reaches web 192.168.7.2
