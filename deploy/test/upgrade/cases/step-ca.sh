# shellcheck shell=bash
# `status` warns of a provisioner that may sign for SSH, and machines still enrol.
# From: 0.2.0-level-7
# Entry: 0.2.0 With step-ca
[ -x "$TOOLS/bin/step-ca" ] || cannot_run "it needs \`deploy/test/install.sh step-ca\`"
create_ca() { # NAME [FLAG…]
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj "/CN=$1" -keyout "$1.key" -out "$1.pem" "${@:2}"
}

create_network
create_ca root
create_ca issuing -CA root.pem -CAkey root.key
jq -n --rawfile roots data-1/keys/ca.pem --arg template "$(sed -n '/AuthorizationCrt/,/^   }/p' "$KIT/../../../docs/certificates.md")" '{
  root: "root.pem", crt: "issuing.pem", key: "issuing.key", address: "127.0.0.1:9000", dnsNames: ["127.0.0.1"], logger: {format: "text"},
  authority: {provisioners: [{type: "X5C", name: "cvlan", roots: ($roots | @base64), options: {x509: {$template}},
    claims: {enableSSHCA: true, maxTLSCertDuration: "2160h"}}]}}' >ca.json
start step-ca "$TOOLS/bin/step-ca" ca.json
eventually curl -f --cacert root.pem https://127.0.0.1:9000/health
fingerprint=$(openssl x509 -in root.pem -outform der | sha256sum)
export CVLAN_STEP_CA=https://127.0.0.1:9000 CVLAN_STEP_CA_ROOT=${fingerprint%% *}
start_controller 1
start_machine web
grep -q issuer=issuing step-ca.log

upgrade
eventually prints 'update cvlan --ssh=false' cvlanctl status
start_machine db
