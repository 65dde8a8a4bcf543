# shellcheck shell=bash
# A plain apply stops at an edit from before the upgrade. The edit goes with --overwrite, and an earlier export works once it was applied.
# Entry: 0.8.0 Settings files
# From: 0.3.0 0.5.0 0.7.0
write_policy() { echo "policy: {rules: [{name: dba, allow: [$1], from: any, to: 'tag:db'}]}" >policy.yaml; }

create_network
write_policy tcp/5432
cvlanctl apply policy.yaml --yes
cvlanctl policy deny tag:guest any all --name quarantine --reason incident
incident=$(cvlanctl policy show -o json | jq -r .revision)
cvlanctl group create staff --description 'by hand'
cvlanctl export --out exported/

upgrade
raise_level
refuses '(drift)' released cvlanctl apply policy.yaml --yes
holds '.rules | length == 2' policy show
cvlanctl apply policy.yaml --yes --overwrite "$incident"
write_policy tcp/6432
released cvlanctl apply policy.yaml --yes
holds '[.rules[].allow] == [["tcp/6432"]]' policy show

cvlanctl apply exported/groups.yaml --yes
sed -i 's/by hand/by file/' exported/groups.yaml
cvlanctl apply exported/groups.yaml --yes
holds '.description == "by file"' group get staff
