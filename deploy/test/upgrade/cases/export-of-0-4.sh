# shellcheck shell=bash
# cvlanctl 0.2 still reads the exports of cvlanctl 0.4. A new export with approval still works on a controller of 0.4.
# From: 0.4.0
create_network
cvlanctl cvlan update office --approval all
upgrade
cvlanctl export --out new.yaml
released cvlanctl export --out old.yaml
use 0.2.0
cvlanctl plan old.yaml

stop controller-1
rm -r data-1 controller-1.log .config
use 0.4.0
create_network
cvlanctl tenant create copy
cvlanctl -t copy apply new.yaml --yes
holds '.approval == "all"' -t copy cvlan get office
