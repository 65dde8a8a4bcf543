# shellcheck shell=bash
# The exported policy has the same settings after the upgrade, so a script finds its approvers.
# From: 0.4.0
create_network
echo '{rules: [], autoApprovers: {exit-node: ["tag:exit"]}}' >policy.yaml
cvlanctl policy apply -f policy.yaml
cvlanctl export --out before/
upgrade
raise_level
cvlanctl export --out after/
grep 'autoApprovers:' after/policy.yaml
diff before/policy.yaml <(grep -v '^# cvlanctl: seen ' after/policy.yaml)
