# shellcheck shell=bash
# cvlanctl 0.2 refuses a new export with approval. Its own export keeps the approval, and an older controller refuses that file.
# From: 0.2.0
# Entry: 0.5.0 Exports
create_network
cvlanctl cvlan update office --approval all
upgrade
cvlanctl export --out new.yaml
refuses approval released cvlanctl plan new.yaml

released cvlanctl export --out old.yaml
released cvlanctl plan old.yaml --prune
for release in 0.2.0 0.3.0 0.4.0 new; do
  use $release
  tenant=copy-${release//./-}
  cvlanctl tenant create "$tenant"
  cvlanctl -t "$tenant" apply old.yaml --yes
  holds '[.items[].approval] == ["all"]' -t "$tenant" cvlan list
done

stop controller-1
rm -r data-1 controller-1.log .config
use 0.4.0
create_network
refuses 'needs approval' cvlanctl apply old.yaml --yes
