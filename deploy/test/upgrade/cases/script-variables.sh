# shellcheck shell=bash
# cvlanctl reads a variable that a script may have used for another purpose.
# From: 0.2.0-level-7
# Entry: 0.2.0 Scripts
create_network
CVLAN_TENANT=other cvlanctl cvlan get office
upgrade
CVLAN_TENANT=other refuses tenant_not_found cvlanctl cvlan get office
cvlanctl cvlan get office
