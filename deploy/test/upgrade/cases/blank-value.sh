# shellcheck shell=bash
# A blank `except` of an allow rule is an error.
# From: 0.2.0
# Entry: 0.3.0 Stricter input
create_network
printf 'rules:\n- name: web\n  allow: tcp/443\n  from: any\n  to: any\n  except:\n' >policy.yaml
cvlanctl policy apply -f policy.yaml

upgrade
refuses 'needs a value' cvlanctl policy apply -f policy.yaml
sed -i /except/d policy.yaml
cvlanctl policy apply -f policy.yaml
