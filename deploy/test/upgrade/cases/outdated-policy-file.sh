# shellcheck shell=bash
# A policy file with an outdated revision applies once that line is deleted.
# From: 0.2.0-level-7
# Entry: 0.2.0 Policy files in git
create_network
cvlanctl policy allow any tag:web tcp/443 --name web
cvlanctl policy show -o yaml >policy.yaml
cvlanctl policy delete web --yes
cvlanctl policy apply -f policy.yaml

upgrade
cvlanctl policy delete web --yes
refuses policy_stale cvlanctl policy apply -f policy.yaml
sed -i '/^revision:/d' policy.yaml
cvlanctl policy apply -f policy.yaml
