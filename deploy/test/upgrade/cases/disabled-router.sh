# shellcheck shell=bash
# A wider route takes over from a disabled router only after the narrower route is deleted.
# From: 0.2.0-level-7
# Entry: 0.2.0 Subnet routers
create_network
for host in wide narrow web; do start_machine $host; done
add_subnet wide printer 192.168.7
add_subnet wide camera 192.168.8
cvlanctl route add 192.168.0.0/16 --via wide
cvlanctl route add 192.168.7.0/24 --via narrow
cvlanctl node disable narrow
eventually reaches web 192.168.7.2

upgrade
raise_level
start_machine wide
start_machine web
eventually reaches web 192.168.8.2
eventually fails reaches web 192.168.7.2
cvlanctl route delete 192.168.7.0/24 --yes
eventually reaches web 192.168.7.2
