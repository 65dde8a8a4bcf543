# shellcheck shell=bash
# A job with the released cvlanctl removes the approvers that were deleted from a new export, also the last one.
# From: 0.2.0 0.3.0
create_network
upgrade
raise_level
cat >policy.yaml <<'END'
rules: []
tagOwners: {db: any}
autoApprovers: {192.168.0.0/16: ["tag:router"], exit-node: ["tag:exit"]}
END

for command in 'apply --yes' 'policy apply -f'; do
  read -ra apply <<<"$command"
  cvlanctl policy apply -f policy.yaml
  holds '.policy.autoApprovers.items | length == 2' export
  cvlanctl export --out acme/
  released cvlanctl plan acme/
  cvlanctl plan acme/

  sed -i /exit-node/d acme/policy.yaml
  released cvlanctl policy preview -f acme/policy.yaml
  released cvlanctl "${apply[@]}" acme/policy.yaml
  holds '[.autoApprovers.items[].name] == ["192.168.0.0/16"]' policy show
  sed -i /192.168/d acme/policy.yaml
  released cvlanctl "${apply[@]}" acme/policy.yaml
  holds '.autoApprovers == null and [.tagOwners.items[].name] == ["db"]' policy show
done
