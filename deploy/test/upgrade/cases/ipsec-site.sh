# shellcheck shell=bash
# From: 0.3.0
# Entry: 0.4.0 IPsec sites
# Entry: 0.2.0 Sites whose secret had spaces, quotation marks, `<` or `>`
cannot_run "it needs an IPsec router, which this campaign cannot start"
