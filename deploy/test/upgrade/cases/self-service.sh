# shellcheck shell=bash
# The role `readonly` can add its own machines.
# From: 0.2.0
# Entry: 0.3.0 Self-service
ask_to_join() {
  local token
  token=$(api auth/login --json '{"tenant": "acme", "name": "ann", "password": "correct-horse-battery"}' | jq -r .accessToken)
  jq -n --arg key "$(wg genkey | wg pubkey)" '{wgPublicKey: $key}' | api me/join --oauth2-bearer "$token" --json @-
}

create_network
cvlanctl cvlan update office --self-service on
add_user ann readonly
refuses forbidden ask_to_join

upgrade
ask_to_join
