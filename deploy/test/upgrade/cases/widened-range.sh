# shellcheck shell=bash
# A phone keeps its file, and resolves names in a widened range once its vrouter is upgraded.
# From: 0.3.0
# Entry: 0.4.0 Before you widen a range
create_network --ipv4 10.64.0.0/24
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually cvlanctl gateway set --cvlan office edge
start_device phone 10.64.0.0/24
eventually device_resolves phone phone

upgrade
start_vrouter
cvlanctl cvlan update office --ipv4 10.64.0.0/22 --yes
# A vrouter that knows this name also knows the new range.
cvlanctl node create tablet --config-file tablet.conf
eventually device_resolves phone tablet
