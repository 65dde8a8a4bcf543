# shellcheck shell=bash
# An unchanged file stores its display names once, and a released cvlanctl keeps them.
# From: 0.4.0
printf 'email,displayName,suspended\nann@example.com,Ann Lee,\n' >users.csv
sync=(-t acme user sync users.csv --provider corp --yes)

create_network
add_provider
cvlanctl "${sync[@]}"
upgrade
holds '.changes == []' "${sync[@]}"

raise_level
prints 'applied 0 changes' released cvlanctl "${sync[@]}"
holds '[.changes[].action] == ["update"]' "${sync[@]}"
holds '.changes == []' "${sync[@]}"
prints 'applied 0 changes' released cvlanctl "${sync[@]}"
holds '.displayName == "Ann Lee" and .role == "basic"' -t acme user get ann
