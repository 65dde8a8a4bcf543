# shellcheck shell=bash
# An earlier export enables a disabled device only with --undo-revocations.
# From: 0.2.0
# Entry: 0.3.0 `apply` and `revert`
apply_leaves() { # STATUS [FLAG…]
  cvlanctl node disable laptop
  cvlanctl apply stale.yaml --yes "${@:2}"
  holds ".status == \"$1\"" node get laptop
}

create_network
add_device laptop
cvlanctl export --out stale.yaml
apply_leaves active
upgrade
apply_leaves disabled
apply_leaves active --undo-revocations
