# shellcheck shell=bash
# Each cvlanctl plans no change for the other's export, also with autoApprovers. A released export deletes no SSH rule.
# From: 0.3.0 0.4.0
exchange_exports() {
  cvlanctl export --out "current-$1.yaml"
  released cvlanctl plan "current-$1.yaml"
  released cvlanctl export --out "released-$1.yaml"
  cvlanctl plan "released-$1.yaml"
}

create_network
exchange_exports before
upgrade
cat >policy.yaml <<'END'
rules: [{name: admin, allow: tcp/22, from: "tag:ops", to: "tag:db"}]
autoApprovers: {192.168.0.0/16: ["tag:router"]}
END
cvlanctl policy apply -f policy.yaml
exchange_exports after

echo 'ssh: [{name: deploy, from: "tag:ops", to: "tag:db", as: deploy}]' >>policy.yaml
cvlanctl policy apply -f policy.yaml
released cvlanctl export --out with-ssh.yaml
cvlanctl apply with-ssh.yaml --yes
holds '.ssh != null and .autoApprovers != null' policy show
