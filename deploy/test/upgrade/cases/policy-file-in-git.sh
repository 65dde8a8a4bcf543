# shellcheck shell=bash
# A policy file without a revision keeps working once it was applied unchanged. It then deletes no later deny rule.
# Entry: 0.8.0 Policy files
# From: 0.7.0
apply_port() { # PORT
  echo "rules: [{name: dba, allow: [tcp/$1], from: any, to: 'tag:db'}]" >policy.yaml
  released cvlanctl policy apply -f policy.yaml
}

create_network
apply_port 5432

upgrade
raise_level
apply_port 5432
apply_port 6432
cvlanctl policy deny tag:guest any all --name quarantine
refuses '(drift)' apply_port 7432
holds '.rules | length == 2' policy show
