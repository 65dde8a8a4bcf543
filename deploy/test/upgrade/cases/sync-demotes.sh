# shellcheck shell=bash
# A sync demotes a user who has left the group of a role.
# From: 0.2.0
# Entry: 0.3.0 SCIM and `user sync`
sync_group() { printf 'email,groups\nann@example.com,%s\n' "$1" | cvlanctl -t acme user sync - --provider corp --yes; }
join_and_leave() {
  sync_group ops
  sign_on ann@example.com ops
  holds '.role == "member"' -t acme user get ann
  sync_group sales
}

create_network
add_provider --role member=ops
join_and_leave
holds '.role == "member"' -t acme user get ann

upgrade
raise_level
join_and_leave
holds '.role == "basic"' -t acme user get ann
