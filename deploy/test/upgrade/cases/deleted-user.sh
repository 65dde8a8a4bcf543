# shellcheck shell=bash
# A released pipeline keeps awaiting a user, and fails for one who is deleted. A plan from before the upgrade fails for that too.
# Entry: 0.7.0 A deleted user
# Entry: 0.8.0 A deleted user's name
# From: 0.6.0 0.7.0
write_files() { echo "{users: {$1 awaited: {}}, groups: {dba: {users: [${1:+chris}]}}}" >files.yaml; }
run_pipeline() { released cvlanctl apply files.yaml --prune --fail-on-drift --yes; }

create_network
add_user chris tenantadmin
write_files 'chris: {role: tenantadmin},'
run_pipeline
cvlanctl plan files.yaml --prune --fail-on-drift --out plan.json

upgrade
raise_level
released cvlanctl apply plan.json --yes
cvlanctl -t acme user delete chris --yes --reason left
refuses 'reason: left' run_pipeline
add_user chris basic
refuses 'reason: left' released cvlanctl apply plan.json --yes
holds '.role == "basic"' -t acme user get chris
write_files ''
run_pipeline
write_files 'chris: {role: member},'
refuses 'reason: left' run_pipeline
write_files "chris: {role: member, seen: $(grep -om 1 'seen: [0-9]*' printed | cut -d ' ' -f 2)},"
run_pipeline
holds '.role == "member"' -t acme user get chris
