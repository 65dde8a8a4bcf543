# shellcheck shell=bash
# From: 0.2.0
# Entry: 0.3.0 Machines with your own units or drop-ins
cannot_run "it needs systemd, which this campaign cannot start"
