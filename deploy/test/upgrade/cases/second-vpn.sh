# shellcheck shell=bash
# A routed subnet keeps precedence over a full tunnel that starts later, with the rules of wg-quick.
# From: 0.2.0
# Entry: 0.3.0 Machines with a second VPN
vpn_rules() { # add|delete
  on web ip rule "$1" not fwmark 51000 table 51000
  on web ip rule "$1" table main suppress_prefixlength 0
}

create_network
start_machine router
start_machine web
cvlanctl route add 192.168.7.0/24 --via router
on web ip tuntap add vpn mode tun
on web ip link set vpn up
on web ip route add default dev vpn table 51000
eventually routes_into web cvlan0 192.168.7.2
vpn_rules add
routes_into web vpn 192.168.7.2
vpn_rules delete

upgrade
start_machine web
eventually routes_into web cvlan0 192.168.7.2
vpn_rules add
eventually routes_into web cvlan0 192.168.7.2
eventually routes_into web vpn 198.51.100.1
