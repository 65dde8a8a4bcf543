# shellcheck shell=bash
# From: 0.3.0
# Entry: 0.4.0 VPP gateways with sites or routes
# Entry: 0.3.0 Gateways on VPP
cannot_run "upgrades of a VPP gateway from before 0.4 have no test"
