# shellcheck shell=bash
# A sync without an API key keeps working. It gets a warning, which one command ends.
# From: 0.4.0 0.5.0
# Entry: 0.6.0 Provisioning without a valid key
sync_users() { printf 'email\nann@example.com\n' | cvlanctl -t acme user sync - --provider corp --yes; }
has_no_warning() { cvlanctl status >shown 2>&1; fails grep provisioning shown; }

create_network
add_provider
sync_users
has_no_warning

upgrade
sync_users
prints --manual-provisioning cvlanctl status
cvlanctl provider update corp --manual-provisioning
released cvlanctl provider update corp --lifetime 7d
has_no_warning
sync_users
