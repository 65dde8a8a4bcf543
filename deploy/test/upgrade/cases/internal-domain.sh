# shellcheck shell=bash
# The LAN's own names under office.internal resolve only with CVLAN_NAMES=hosts.
# From: 0.2.0-level-7
# Entry: 0.2.0 Networks that already use `CVLAN.internal`
hash dnsmasq dig || cannot_run "it needs dnsmasq and dig"
look_up() { on web dig +time=1 +tries=1 wiki.office.internal; }

start dns dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --address=/wiki.office.internal/192.0.2.77
create_network
start_machine web
eventually prints 192.0.2.77 look_up

upgrade
start_machine web
eventually prints NXDOMAIN look_up
CVLAN_NAMES=hosts start_machine web
eventually prints 192.0.2.77 look_up
