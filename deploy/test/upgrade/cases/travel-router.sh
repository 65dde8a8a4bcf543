# shellcheck shell=bash
# A machine still masquerades its LAN into the tunnel after the upgrade, until root limits it to trusted interfaces.
# From: 0.6.0
create_network
start_machine router
start_machine db
server=$(address_of db)
add_subnet router phone 10.42.0
on router nft 'table ip nat { chain out { type nat hook postrouting priority 100; ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 masquerade; }; }'
eventually reaches phone "$server"

upgrade
start_machine router
eventually reaches phone "$server"
is_reported() { on phone ping -nc 2 -i 0.1 "$server" && prints --forward-trusted-only cli router status; }
eventually is_reported

cli router set --forward-trusted-only
eventually fails reaches phone "$server"
prints "--trusted-interfaces 'to-phone'" cli router status
cli router set --trusted-interfaces to-phone
eventually reaches phone "$server"
