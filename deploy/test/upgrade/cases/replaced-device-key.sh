# shellcheck shell=bash
# A device that returns with the key of a disabled and deleted node is disabled.
# From: 0.2.0
# Entry: 0.3.0 `node create` and `node import`
returns_as() { # NAME STATUS
  local key
  key=$(wg genkey | wg pubkey)
  cvlanctl node create "$1" --wg-public-key "$key"
  cvlanctl node disable "$1"
  cvlanctl node delete "$1" --yes
  cvlanctl node create "$1" --wg-public-key "$key"
  holds ".status == \"$2\"" node get "$1"
}

create_network
returns_as before active
upgrade
raise_level
returns_as after disabled
holds '.status == "active"' node get before
