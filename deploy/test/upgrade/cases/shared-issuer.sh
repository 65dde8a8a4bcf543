# shellcheck shell=bash
# A trust for GitLab.com needs a claim that names the project. It has the keys of issuer.py, so nothing contacts GitLab.
# From: 0.2.0
# Entry: 0.3.0 Trusts for GitHub or GitLab.com
add_trust() { cvlanctl -t acme trust create "$1" --claim "$2" --role readonly --issuer https://gitlab.com --jwks-file jwks.json; }
exchange() { # TRUST
  cvlanctl -t acme trust get "$1" -o json | jq '{iss: .issuer, aud: .audience, sub: "job", ref: "main", project_id: "7"}' >claims.json
  curl -fs "$ISSUER/token" -d code=job | jq --arg trust "$1" '{tenant: "acme", $trust, subjectToken: .id_token}' | api auth/exchange --json @-
}

create_network
start_issuer
add_trust branch ref=main
add_trust project project_id=7
exchange branch

upgrade
refuses exchange_refused exchange branch
exchange project
