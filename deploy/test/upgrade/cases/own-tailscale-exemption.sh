# shellcheck shell=bash
# A server's own rule accepts the tunnel before Tailscale's. It keeps deciding, also for a peer with an address of the tailnet.
# From: 0.4.0
# Entry: 0.5.0 Machines that also run Tailscale
create_network --apps
start_machine laptop
start_machine web
web=$(address_of web)
on web nft 'add table ip filter; add chain ip filter ts-input; add chain ip filter INPUT { type filter hook input priority 0; }
  add rule ip filter INPUT iifname "cvlan0" ip protocol icmp accept
  add rule ip filter INPUT jump ts-input; add rule ip filter ts-input iifname != "tailscale0" ip saddr 100.64.0.0/10 drop'
on web ip tuntap add tailscale0 mode tun
on web ip address add 100.101.0.2/32 dev tailscale0
on web ip link set tailscale0 up
on web ip route add "$(address_of laptop)" dev tailscale0 table 52
rules=$(on web nft list table ip filter)
eventually reaches laptop "$web"

upgrade
start_machine web
eventually prints 'Tailscale node' cvlanctl node get web
eventually reaches laptop "$web"
[ "$(on web nft list table ip filter)" = "$rules" ]

on web ip route del "$(address_of laptop)" table 52
eventually prints 'drops the others' cvlanctl node get web

# These rules let the same peer in without accepting the interface.
laptop=$(address_of laptop)
on web ip route add "$laptop" dev tailscale0 table 52
for rule in 'ip saddr 100.64.0.0/10 accept' "ip saddr $laptop return" 'iifname "cvlan0" return' 'ip protocol icmp accept'; do
  on web nft "flush table ip filter; add rule ip filter INPUT jump ts-input; add rule ip filter ts-input $rule
    add rule ip filter ts-input iifname != tailscale0 ip saddr 100.64.0.0/10 drop"
  case $rule in
    *accept) eventually prints "ip saddr $laptop counter" on web nft list ruleset ;;
    *) eventually fails prints cvlan-tailscale on web nft list tables ;;
  esac
  eventually reaches laptop "$web"
done

# A partial exemption stays partial in any form: these open only SSH, so pings stay blocked.
on web ip route del "$laptop" table 52
on web nft "add chain ip filter ssh-only; add set ip filter admins { type ipv4_addr; elements = { $laptop }; }"
for rule in 'iifname cvlan0 jump ssh-only' 'ip saddr @admins tcp dport 22 accept' 'iifname != eth0 tcp dport 22 accept'; do
  use "$FROM"
  start_machine web
  on web nft "flush table ip filter; add rule ip filter ssh-only tcp dport 22 accept; add rule ip filter INPUT $rule
    add rule ip filter INPUT jump ts-input; add rule ip filter ts-input iifname != tailscale0 ip saddr 100.64.0.0/10 drop"
  eventually fails prints 'drops the others' cvlanctl node get web
  use new
  start_machine web
  eventually prints 'drops the others' cvlanctl node get web
  fails reaches laptop "$web"
done
