# shellcheck shell=bash
# Entry: 0.5.0 SSH by identity
# From: 0.4.0
# A server of 0.4 asks no source to vouch, so an upgraded source keeps its containers from that server's port 22.
create_network
start_machine web
start_machine db
server=$(address_of db)
start listener ip netns exec db python3 -m http.server 22
add_subnet web container 172.29.0
on web nft 'table ip nat { chain out { type nat hook postrouting priority 100; iifname "to-container" masquerade; }; }'
connects() { on "$1" bash -c ": </dev/tcp/$server/22"; }
eventually connects container
cvlanctl policy ssh allow node:web node:db deploy
eventually refuses refused connects container

upgrade
start_machine web
eventually connects web
refuses refused connects container

start_machine db
eventually connects container
