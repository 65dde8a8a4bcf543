# shellcheck shell=bash
# `diff` counts a new identity provider, and the login page names its tenant.
# From: 0.2.0
# Entry: 0.3.0 Other results
# Entry: 0.3.0 The [login page](docs/reference/web-ui.md#log-in)
create_network
before=$(cvlanctl cvlan get office -o json | jq -r .revision)
add_provider --default-role basic
cvlanctl diff --from "$before" --exit-code
api auth/providers | jq -e '.defaultTenant == null'

upgrade
refuses corp cvlanctl diff --from "$before" --exit-code
api auth/providers | jq -e '.defaultTenant == "acme"'
cvlanctl tenant create other
api auth/providers | jq -e '.defaultTenant == null'
start_controller 1 --login-tenant acme
api auth/providers | jq -e '.defaultTenant == "acme"'
