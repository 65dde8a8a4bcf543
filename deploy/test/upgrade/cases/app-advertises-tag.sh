# shellcheck shell=bash
# A container logs in with a stored token, and advertises a tag that the token lacks.
# From: 0.3.0
create_network --apps
token=$(new_token --tag ci --ephemeral)
start_app before "$token" --advertise-tags tag:container

upgrade
start_app after "$token" --advertise-tags tag:container
holds '.tags == ["ci"]' node get after
eventually prints 'advertises tag:container' app after status --json
