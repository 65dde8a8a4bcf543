# shellcheck shell=bash
# A host in a routed subnet still replies, and opens connections only with --inbound.
# From: 0.1.0
# Entry: 0.2.0 Routed subnets
create_network
start_machine router
start_machine web
web=$(address_of web)
add_subnet router printer 192.168.7
cvlanctl route add 192.168.7.0/24 --via router --masquerade=false
eventually reaches printer "$web"

upgrade
raise_level
start_machine router
start_machine web
eventually reaches web 192.168.7.2
fails reaches printer "$web"
cvlanctl route update 192.168.7.0/24 --inbound
eventually reaches printer "$web"
