# shellcheck shell=bash
# `netcheck` has the columns of 0.4.0 at their positions. Version 0.5.0 had ROUND TRIP second.
# From: 0.4.0 0.5.0
columns() { cli web netcheck | sed -n '/^RELAY/s/  \+/,/gp'; }

create_network
start_machine web
before=$(columns)

upgrade
start_machine web
test "$(columns)" = "${before/,ROUND TRIP/},ROUND TRIP"
