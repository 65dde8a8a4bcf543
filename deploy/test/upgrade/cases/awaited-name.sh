# shellcheck shell=bash
# A file skips a machine that took its listed name with a reusable token, until it is accepted.
# From: 0.2.0
# Entry: 0.3.0 `apply`
list_and_enrol() {
  echo "nodes: {office/$1: {tags: [db]}}" >nodes.yaml
  cvlanctl apply nodes.yaml --yes
  start_machine "$1"
  cvlanctl apply nodes.yaml --yes
}

create_network
list_and_enrol before
holds '.tags == ["db"]' node get before

upgrade
raise_level
list_and_enrol after
holds '.tags == []' node get after
cvlanctl apply nodes.yaml --yes --accept-machines
holds '.tags == ["db"]' node get after
