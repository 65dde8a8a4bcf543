# shellcheck shell=bash
# Without a proxy, an app still gets revocations after a rolling upgrade, as long as its controller responds.
# From: 0.3.0
# Entry: 0.4.0 Clusters with apps
peers_are() { app phone status --json | jq -e --argjson count "$1" '.Peer | length == $count'; }
revocation_arrives() {
  eventually peers_are 1
  cvlanctl node disable laptop
  eventually peers_are 0
  cvlanctl node enable laptop
}

create_network --apps
for number in 2 3; do add_controller $number; done
eventually holds '[.items[] | select(.voter)] | length == 3' cluster status
start_app phone "$(new_token)"
start_app laptop "$(new_token)"
revocation_arrives

use new
for number in 3 2 1; do start_controller $number; done
revocation_arrives
