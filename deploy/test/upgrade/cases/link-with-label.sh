# shellcheck shell=bash
# A link by subject accepts any external name, because the subject finds the user.
# From: 0.4.0
link_and_sign_on() { # USER SUBJECT
  add_user "$1" readonly
  cvlanctl user link "$1" --provider corp --subject "$2" --external-name "Dr $1 <$1@example.com>"
  prints "\"$1\"" api me --oauth2-bearer "$(sign_on "$2" staff | jq -r .accessToken)"
}

create_network
add_provider --allow-group staff
link_and_sign_on ann 17

upgrade
link_and_sign_on bob 18
