# shellcheck shell=bash
# The agent removes the token with which it has registered, and stays connected.
# From: 0.2.0-level-7
# Entry: 0.2.0 Disk images
start_agent() {
  start web-ctrl ip netns exec web cvlan-ctrl --cvland-socket /run/web/cvland.sock --state-dir "$HOME/web/ctrl" \
    --token-file /etc/cvlan/token --hostname web
}

create_network
mkdir /etc/cvlan
new_token >/etc/cvlan/token
start_machine web
test -s /etc/cvlan/token

upgrade
start_machine web
eventually fails test -e /etc/cvlan/token
eventually cli web status --check
