# shellcheck shell=bash
# A host in a routed subnet still replies, and opens connections only with --inbound.
# From: 0.1.0
# Entry: 0.2.0 Routed subnets
create_network
start_machine router
start_machine web
web=$(address_of web)
ip netns add printer
on router ip link add eth1 up type veth peer name eth0 netns printer
on router ip address add 192.168.7.1/24 dev eth1
on printer ip address add 192.168.7.2/24 dev eth0
on printer ip link set eth0 up
on printer ip route add default via 192.168.7.1
on router sysctl -w net.ipv4.ip_forward=1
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
