# shellcheck shell=bash
# The machine warns of a firewall that was saved under 0.3. One that is saved after the upgrade loads without cvlan0, as at boot.
# From: 0.3.0
# Entry: 0.4.0 Machines with a saved firewall
save_firewall() { on web nft list ruleset >/etc/nftables.conf; }
loads_at_boot() { unshare --net nft -f /etc/nftables.conf; }

create_network
start_machine web
# Version 0.3 has those tables only on a host with a bridge for containers.
on web ip route add default via "$CONTROLLER"
on web ip link add docker0 up type bridge
on web ip address add 172.17.0.1/16 dev docker0
on web sysctl -w net.ipv4.ip_forward=1
eventually prints cvlan-egress- on web nft list tables
save_firewall
fails loads_at_boot

upgrade
start_machine web
eventually prints '/etc/nftables.conf contains tables' cli web status
save_firewall
grep -q cvlan /etc/nftables.conf
loads_at_boot
