# shellcheck shell=bash
# A routed subnet wins over an unknown LAN with the same range, unless the machine has `--overlap local`.
# From: 0.2.0
# Entry: 0.3.0 Machines on a LAN that overlaps a routed subnet
create_network
start_machine router
# A router that replies on a network of the machine would let the LAN win.
on router ip link set eth0 down
start_machine web
on web ip link add hotel up type veth peer name guests netns neighbour
on web ip address add 192.168.7.50/24 dev hotel
on neighbour ip address add 192.168.7.1/24 dev guests
on neighbour ip link set guests up
on web ip route add default via 192.168.7.1
cvlanctl route add 192.168.7.0/24 --via router
# The later route shows that the machine has received both.
cvlanctl route add 192.168.8.0/24 --via router
eventually routes_into web cvlan0 192.168.8.2
routes_into web hotel 192.168.7.2

upgrade
start_machine web
# The LAN on which the machine was upgraded counts as known.
cvlanctl route add 192.168.9.0/24 --via router
eventually routes_into web cvlan0 192.168.9.2
eventually routes_into web hotel 192.168.7.2

on web ip link delete hotel
on web ip link add cafe up type veth peer name guests netns neighbour
on web ip address add 192.168.8.50/24 dev cafe
on neighbour ip address add 192.168.8.1/24 dev guests
on neighbour ip link set guests up
on web ip route add default via 192.168.8.1
# The exception for its gateway shows that the machine has noticed the new LAN.
eventually routes_into web cafe 192.168.8.1
routes_into web cvlan0 192.168.8.2
cli web set --overlap local
eventually routes_into web cafe 192.168.8.2
