# shellcheck shell=bash
# An unchanged file still passes beside a rule that a command has rewritten. A commit that restricts the rule too fails.
# Entry: 0.5.0 `apply --keep-restrictions`
# From: 0.3.0 0.4.0
pipeline() { released cvlanctl apply policy.yaml --keep-restrictions --yes; }

create_network
add_device laptop --tag staff
echo 'policy: {rules: [{name: dba, allow: [tcp/22, tcp/5432], from: "tag:staff", to: "tag:db"}]}' >policy.yaml
pipeline
cvlanctl policy allow node:laptop tag:db tcp/22,tcp/5432 --name dba
prints restriction_kept pipeline

upgrade
prints restriction_kept pipeline
raise_level
# The leader recovers the replaced version. From 0.3.0, another such event precedes that.
completions=1
[ "$FROM" != 0.3.0 ] || completions=2
eventually holds "[.. | objects | select(.ledgerCompleted)] | length >= $completions" events
prints restriction_kept pipeline
sed -i 's|tcp/22, ||' policy.yaml
refuses change_conflict pipeline
