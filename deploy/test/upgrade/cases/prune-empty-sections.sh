# shellcheck shell=bash
# An export has empty sections, so --prune deletes a newer group that the files have seen. An earlier export still leaves it alone.
# From: 0.2.0
# Entry: 0.3.0 `apply --prune`
prune_leaves() { cvlanctl apply "$1" --prune --yes; holds ".items | length == $2" group list; } # FILE COUNT

create_network
cvlanctl export --out before.yaml
cvlanctl group create newer
prune_leaves before.yaml 1

upgrade
prune_leaves before.yaml 1
cvlanctl group delete newer --yes
cvlanctl export --out after.yaml
echo 'groups: {newer: {}}' >newer.yaml
raise_level
cvlanctl apply newer.yaml --yes
prune_leaves after.yaml 0
