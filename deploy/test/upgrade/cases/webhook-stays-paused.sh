# shellcheck shell=bash
# Webhooks that 0.4 paused stay paused, also if the log still had the feature level of 0.3.
# From: 0.3.0 0.4.0
are_paused() { holds '[.items[] | select(.state == "paused").name] == ["earlier", "stolen"]' webhook list; }

create_network
for name in earlier stolen witness; do add_webhook $name; done
cvlanctl api-key delete earlier --global --yes
upgrade 0.4.0
cvlanctl api-key delete stolen --global --yes
are_paused

upgrade
cvlanctl group create after
eventually has_received witness after
are_paused
fails has_received earlier after
fails has_received stolen after
