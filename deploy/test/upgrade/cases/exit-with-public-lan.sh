# shellcheck shell=bash
# An exit node keeps forwarding to its own public network, unless root has limited it. A subnet route opens that network again.
# From: 0.5.0
# Entry: 0.6.0 Exit nodes
create_network
start_machine web
for host in plain limited; do
  start_machine $host
  add_subnet $host $host-lan 198.51.100
  on $host-lan ip address add 203.0.113.9 dev eth0
  on $host ip route add default via 198.51.100.2
  cvlanctl route add 0.0.0.0/0 --via $host
done
cli limited set --offered-routes-only --offer-routes 0.0.0.0/0
eventually cli web exit limited
eventually reaches web 198.51.100.2

upgrade
start_machine plain
start_machine limited
eventually reaches web 203.0.113.9
fails reaches web 198.51.100.2
eventually cli web exit plain
eventually reaches web 198.51.100.2
eventually prints 'exit opens' cli plain status
grep 'exit opens.*198.51.100.0/24' printed

cli web exit limited
eventually fails reaches web 198.51.100.2
cli limited set --offer-routes 0.0.0.0/0,198.51.100.0/24
eventually cvlanctl route approve 198.51.100.0/24 --via limited
eventually reaches web 198.51.100.2
