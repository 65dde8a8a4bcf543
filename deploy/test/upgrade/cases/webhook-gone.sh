# shellcheck shell=bash
# A receiver's 410 pauses the webhook after the upgrade, and loses no message.
# From: 0.3.0
# Entry: 0.4.0 Webhooks
create_network
add_webhook chat
touch chat.gone
cvlanctl group create waiting
eventually holds '.state == "failing" and .lastDelivery.status == 410' webhook get chat

upgrade
eventually holds '.state == "paused"' webhook get chat
rm chat.gone
cvlanctl webhook test chat
eventually has_received chat waiting
