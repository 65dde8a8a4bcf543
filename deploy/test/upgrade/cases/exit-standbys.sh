# shellcheck shell=bash
# A rollback keeps the first exit node of a list, and the kill switch. The next upgrade restores the list.
# From: 0.6.0
create_network
start_machine web
for n in 1 2; do
  start_machine "gw$n"
  add_subnet "gw$n" "far$n" "203.0.11$n"
  on "gw$n" ip route replace default via "203.0.11$n.2"
  on "far$n" ip address add "198.51.100.$n/32" dev eth0
  cvlanctl route add 0.0.0.0/0 --via "gw$n"
done
eventually cli web exit gw1

# The exit nodes stay on the release.
upgrade
start_machine web
eventually reaches web 198.51.100.1
eventually cli web exit gw1,gw2
stop gw1-cvland
eventually reaches web 198.51.100.2

use "$FROM"
start_machine web
eventually prints 'internet traffic is blocked: exit node gw1' cli web exit
eventually fails reaches web 198.51.100.2
routes_into web cvlan0 198.51.100.2

use new
start_machine web
eventually reaches web 198.51.100.2
