# shellcheck shell=bash
# A job with the released cvlanctl copies a tenant from an export. The copy requires approval too.
# From: 0.3.0 0.4.0
copy_to() {
  cvlanctl export --out "$1.yaml"
  cvlanctl tenant create "$1"
  released cvlanctl -t "$1" apply "$1.yaml" --yes
  holds '.approval == "all"' -t "$1" cvlan get office
}

create_network
cvlanctl cvlan update office --approval all
copy_to before
upgrade
copy_to after
