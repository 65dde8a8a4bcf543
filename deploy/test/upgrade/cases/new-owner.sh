# shellcheck shell=bash
# A listed machine gets an owner before the upgrade, and a commit disables it. The plan fails, also below level 13.
# Entry: 0.7.0 A node with another owner
# From: 0.5.0 0.6.0
write_files() { echo "nodes: {office/laptop: {$1}, office/awaited: {owner: ann}}" >files.yaml; }

create_network
add_user ann basic
start_machine laptop
write_files 'status: active'
cvlanctl apply files.yaml --yes
cvlanctl node update laptop --owner ann
write_files 'status: disabled'
cvlanctl plan files.yaml

upgrade
refuses '(drift)' released cvlanctl apply files.yaml --yes
raise_level
refuses 'owner: ann' cvlanctl apply files.yaml --yes
write_files 'status: disabled, owner: ann'
cvlanctl apply files.yaml --yes
holds '.status == "disabled"' node get laptop
