# shellcheck shell=bash
# Only an administrator can remove the owner of a node that is cut off.
# From: 0.2.0
# Entry: 0.3.0 The role `member`
create_network
add_user ann basic
for node in before after; do
  add_device $node
  cvlanctl node update $node --owner ann
done
cvlanctl -t acme user disable ann
key=$(cvlanctl -t acme api-key create job --role member -o name)
CVLAN_API_KEY=$key cvlanctl -t acme node update "$(address_of before)" --owner ''

upgrade
CVLAN_API_KEY=$key refuses tenantadmin cvlanctl -t acme node update "$(address_of after)" --owner ''
cvlanctl node update "$(address_of after)" --owner ''
