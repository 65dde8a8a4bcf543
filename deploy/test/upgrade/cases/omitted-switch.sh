# shellcheck shell=bash
# A settings file without `disabled` enables its deny rule if it may overwrite that edit, and a policy file does not.
# Its disabled allow rule stays off, and is a difference.
# An unchanged import keeps a rule off, and one that renumbers the rule is refused.
# Entry: 0.6.0 An omitted `disabled`
# From: 0.5.0
are_disabled() { holds "[.rules[] | select(.disabled) | .name] | sort == $1" policy show; } # JSON-LIST
plan_exits_with() { # STATUS
  local status=0
  cvlanctl plan policy.yaml >printed 2>&1 || status=$?
  [ $status = "$1" ] || fail "plan exits with $status: $(cat printed)"
}
import_tags() { # TAG…
  jq -n '{acls: [$ARGS.positional[] | {action: "accept", src: ["tag:" + .], dst: ["tag:db:22"]}]}' --args "$@" >acl.json
  released cvlanctl policy import acl.json --apply --yes
}

create_network
echo 'policy: {rules: [{name: open, allow: all, from: any, to: any}, {name: shut, deny: tcp/25, from: any, to: any}]}' >policy.yaml
cvlanctl apply policy.yaml --yes
cvlanctl policy disable open
cvlanctl policy disable shut
plan_exits_with 0
cvlanctl apply policy.yaml --yes
are_disabled '["open", "shut"]'

upgrade
sed 's/^policy: //' policy.yaml >rules.yaml
prints "will stay disabled" released cvlanctl policy apply -f rules.yaml --yes
are_disabled '["open", "shut"]'
refuses '(drift)' released cvlanctl apply policy.yaml --yes
prints "will stay disabled" cvlanctl apply policy.yaml --yes --overwrite "$(cvlanctl policy show -o json | jq -r .revision)"
are_disabled '["open"]'
plan_exits_with 3
grep -F '(rule_disabled)' printed
sed -i 's/name: open/&, disabled: true/' policy.yaml
plan_exits_with 0

import_tags ci
cvlanctl policy disable acl-1
prints "will stay disabled" import_tags ci
refuses "policy delete acl-1" import_tags monitor ci
are_disabled '["acl-1"]'
