# shellcheck shell=bash
# A pipeline changes to --fail-on-drift. It stops at an edit from before the upgrade, and a plain apply still overwrites that.
# From: 0.3.0 0.4.0 0.5.0
write_policy() { echo "policy: {rules: [{name: dba, allow: [$1], from: any, to: 'tag:db'}]}" >policy.yaml; }

create_network
write_policy tcp/5432
cvlanctl apply policy.yaml --yes
cvlanctl policy deny tag:guest any all --name quarantine --reason incident

upgrade
refuses 'reason: incident' cvlanctl apply policy.yaml --fail-on-drift --yes
holds '.rules | length == 2' policy show
released cvlanctl apply policy.yaml --yes
write_policy tcp/6432
cvlanctl apply policy.yaml --fail-on-drift --yes
holds '[.rules[].allow] == [["tcp/6432"]]' policy show

released cvlanctl policy delete dba --yes
refuses '(drift)' cvlanctl apply policy.yaml --fail-on-drift --yes
released cvlanctl history
