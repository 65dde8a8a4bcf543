# shellcheck shell=bash
# A machine is renamed before the upgrade, and the files have its former name. It keeps its route.
# Entry: 0.6.0 A renamed machine
# From: 0.4.0 0.5.0
create_network
start_machine nas
cvlanctl route add 192.168.1.0/24 --via nas
cvlanctl export --out files.yaml
cvlanctl node update nas --name storage

upgrade
refuses 'renamed to office/storage' released cvlanctl apply files.yaml --prune --yes
sed -i 's|office/nas|office/storage|' files.yaml
released cvlanctl apply files.yaml --prune --yes
holds '.items | length == 1' route list
