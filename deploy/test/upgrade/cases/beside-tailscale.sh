# shellcheck shell=bash
# Tailscale's anti-spoofing rule drops a server's packets until root exempts them. A rollback leaves Tailscale's chain as it was.
# From: 0.4.0
# Entry: 0.6.0 Machines that also run Tailscale
create_network --apps
start_machine laptop
start_machine web
web=$(address_of web)
eventually reaches laptop "$web"
on web nft 'add table ip filter; add chain ip filter ts-input; add chain ip filter INPUT { type filter hook input priority 0; }
  add rule ip filter INPUT jump ts-input; add rule ip filter ts-input iifname != "tailscale0" ip saddr 100.64.0.0/10 drop'
rules=$(on web nft list table ip filter)
fails reaches laptop "$web"

upgrade
start_machine web
eventually prints --tailscale-exemption cvlanctl node get web
fails reaches laptop "$web"
cli web set --tailscale-exemption
eventually reaches laptop "$web"

use "$FROM"
start_machine web
[ "$(on web nft list table ip filter)" = "$rules" ]

# Without that rule, a peer can use an address of the tailnet. The upgrade keeps its connections, and names the conflict.
on web nft delete table ip filter
on web ip tuntap add tailscale0 mode tun
on web ip address add 100.101.0.2/32 dev tailscale0
on web ip link set tailscale0 up
on web ip route add "$(address_of laptop)" dev tailscale0 table 52
eventually reaches laptop "$web"
use new
start_machine web
eventually prints 'Tailscale node' cvlanctl node get web
eventually reaches laptop "$web"
