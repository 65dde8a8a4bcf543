# shellcheck shell=bash
# `setup --tailnet` only checks an existing range. A new network gets a free one.
# From: 0.4.0
mkdir -p /run/systemd/system
echo '{"Self": {"TailscaleIPs": ["100.64.0.7"]}}' >tailnet.json
cvlan-api setup "$CONTROLLER" --apps

use new
prints 'update office --ipv4 100.65.0.0/22' cvlan-api setup "$CONTROLLER" --apps --tailnet tailnet.json
prints 100.64.0.0/24 cvlanctl cvlan get office
refuses 'tailscale status --json' cvlan-api setup "$CONTROLLER" --tailnet /dev/null

systemctl stop cvlan-api
rm -rf /etc/cvlan /var/lib/cvlan-api .config
prints '100.65.0.0/22 is free' cvlan-api setup "$CONTROLLER" --apps --tailnet tailnet.json
