# shellcheck shell=bash
# A server keeps the exemption from Tailscale's firewall that it had, whatever its own rules are, also when tailscaled restarts.
# From: 0.4.0 0.5.0
# Entry: 0.6.0 Machines that also run Tailscale
set_firewall() { # HOST RULE-BEFORE-THE-JUMP
  on "$1" nft "add table ip filter; flush table ip filter
    add chain ip filter ts-input; add chain ip filter INPUT { type filter hook input priority 0; }
    add rule ip filter INPUT $2; add rule ip filter INPUT jump ts-input
    add rule ip filter ts-input iifname != tailscale0 ip saddr 100.64.0.0/10 drop"
}
is_open() { eventually reaches laptop "$(address_of "$1")"; }
is_closed() { eventually prints --tailscale-exemption cli "$1" status && fails reaches laptop "$(address_of "$1")"; }

# The servers enrol with 0.4, so that 0.5 has no reason to rewrite their settings.
create_network --apps
start_machine laptop
for host in plain guarded; do
  use 0.4.0
  start_machine $host
  is_open $host
  use "$FROM"
  start_machine $host
  eventually prints 'connected to' cli $host status
done
start_machine late
for host in plain guarded; do eventually reaches late "$(address_of $host)"; done
set_firewall plain 'tcp dport 80 accept'
set_firewall guarded 'iifname cvlan0 tcp dport 22 accept'
[ "$FROM" = 0.4.0 ] || is_open plain
fails reaches laptop "$(address_of guarded)"

upgrade
for _ in upgrade restart; do
  start_machine plain
  start_machine guarded
  eventually prints 'connected to' cli plain status
  eventually grep 'keeps the behaviour' guarded-cvland.log
  if [ "$FROM" = 0.4.0 ]; then is_closed plain; else is_open plain; fi
  is_closed guarded
  # A restart of tailscaled puts its jump first.
  set_firewall guarded counter
  set_firewall plain 'iifname cvlan0 tcp dport 22 accept'
done

# An upgrade at a boot: the agent starts first, then Tailscale, and then the host inserts its rule.
start_machine late
eventually prints 'connected to' cli late status
set_firewall late counter
on late ip tuntap add tailscale0 mode tun
on late ip address add 100.101.0.2/32 dev tailscale0
on late ip link set tailscale0 up
on late ip route add 100.101.0.3 dev tailscale0 table 52
[ "$FROM" = 0.4.0 ] || is_open late
on late nft insert rule ip filter INPUT iifname cvlan0 tcp dport 22 accept
is_closed late

# The host's own rule still decides first.
set_firewall guarded 'iifname cvlan0 ip protocol icmp accept'
is_open guarded
start_machine new
set_firewall new counter
is_open new
