# shellcheck shell=bash
# A removed member that is renamed twice stays out. A file can add it again after it has agreed with the removal,
# which it does only while it lists no missing member.
# Entry: 0.5.0 `apply --keep-restrictions`
# From: 0.4.0
pipeline() { # LISTED_NODE MEMBERS
  echo "{nodes: {$1: {}}, groups: {ops: {nodes: [$2]}}}" >groups.yaml
  released cvlanctl apply groups.yaml --keep-restrictions --yes
}
remove_and_add_again() {
  cvlanctl group remove ops --node web
  pipeline office/awaited office/awaited
  pipeline office/awaited office/awaited,office/web
}
remove_and_rename_twice() {
  cvlanctl group remove ops --node web
  cvlanctl node rename web hidden
  pipeline office/web office/web
  cvlanctl node rename hidden web
  pipeline office/web office/web
}
has_members() { holds ".nodes == $1" group get ops; }

create_network
add_device web
pipeline office/web office/web
remove_and_add_again
has_members 1
remove_and_rename_twice
has_members 1

upgrade
raise_level
remove_and_add_again
has_members 0
pipeline office/awaited ''
pipeline office/awaited office/awaited,office/web
has_members 1
remove_and_rename_twice
has_members 0
