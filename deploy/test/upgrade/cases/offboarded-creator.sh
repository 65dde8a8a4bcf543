# shellcheck shell=bash
# The key of a deleted administrator manages no users, and keeps its other rights.
# From: 0.2.0
# Entry: 0.3.0 Keys and trusts whose creator is disabled, deleted or demoted
export CVLAN_PASSWORD=correct-horse-battery
as_ann() { CVLAN_CONTEXT_DIR=$HOME/ann cvlanctl -t acme "$@"; }
add_administrator() { cvlanctl -t acme user create "$1" --role tenantadmin --password-stdin <<<"$CVLAN_PASSWORD"; }

create_network
add_administrator ann
as_ann login "https://$CONTROLLER:8443" --ca-pin "$(ca_pin)" --name ann
key=$(as_ann api-key create job --role tenantadmin -o name)
cvlanctl user delete ann --yes
CVLAN_API_KEY=$key add_administrator before

upgrade
prints 'job is still valid, although its creator ann has lost access' cvlanctl status
CVLAN_API_KEY=$key refuses creator_offboarded add_administrator after
CVLAN_API_KEY=$key cvlanctl -t acme cvlan create lab
