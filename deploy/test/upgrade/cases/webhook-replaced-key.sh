# shellcheck shell=bash
# Only a key that is deleted after the upgrade pauses its webhook.
# From: 0.3.0
# Entry: 0.4.0 Webhooks
create_network
add_webhook pager
add_webhook stolen
cvlanctl api-key delete pager --global --yes
cvlanctl group create before
eventually has_received pager before
eventually has_received stolen before

upgrade
fails holds '.state == "paused"' webhook get pager
prints 'set by API key pager, which is no longer valid' cvlanctl status
prints 'this pauses webhook stolen' cvlanctl api-key delete stolen --global --yes
fails grep 'still valid' printed
cvlanctl group create after
eventually has_received pager after

# A restart decides again, from the log.
start_controller 1
cvlanctl group create restarted
eventually has_received pager restarted
fails grep "raised the log's feature level" controller-1.log

# The new level stores both decisions.
raise_level
eventually prints 'webhook pager has its URL from API key pager' cvlanctl events
eventually prints 'webhook stolen has its URL from API key stolen' cvlanctl events
cvlanctl group create recorded
eventually has_received pager recorded
prints 'set by API key pager, which is no longer valid' cvlanctl status
holds '.state == "paused"' webhook get stolen
fails has_received stolen after
