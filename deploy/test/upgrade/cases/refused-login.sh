# shellcheck shell=bash
# A login without an allowed group disables the user, until a login with that group.
# From: 0.2.0
# Entry: 0.3.0 Single sign-on
create_network
add_provider --allow-group staff
sign_on ann staff
refuses group_not_allowed sign_on ann guests
holds '.disabled != true' -t acme user get ann

upgrade
raise_level
refuses group_not_allowed sign_on ann guests
holds '.disabled' -t acme user get ann
sign_on ann staff
holds '.disabled != true' -t acme user get ann
