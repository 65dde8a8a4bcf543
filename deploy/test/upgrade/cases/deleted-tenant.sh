# shellcheck shell=bash
# `tenant delete` erases the tenant's logins. The upgrade erases none.
# From: 0.4.0
# Entry: 0.5.0 `tenant delete`
has_login() { holds "any(.items[]; .user == \"$1\")" logins --all-tenants; } # USER
log_in_and_delete() { # TENANT USER
  cvlanctl tenant create "$1"
  cvlanctl -t "$1" user create "$2" --role readonly --password-stdin <<<correct-horse-battery
  jq -n --arg tenant "$1" --arg name "$2" '{$tenant, $name, password: "correct-horse-battery"}' | api auth/login --json @-
  eventually has_login "$2"
  cvlanctl -t "$1" user delete "$2" --yes
  cvlanctl tenant delete "$1" --yes
}

create_network
log_in_and_delete first ann
has_login ann

upgrade
raise_level
log_in_and_delete second bob
eventually holds 'all(.items[]; .user != "bob")' logins --all-tenants
has_login ann
