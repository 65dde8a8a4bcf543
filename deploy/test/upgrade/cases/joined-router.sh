# shellcheck shell=bash
# A machine that joins after the upgrade forwards a route only once it offers that route. An earlier machine still forwards.
# From: 0.4.0
# Entry: 0.5.0 Subnet routers that enrol with `cvlancli join`
# Does the web UI's part of `cvlancli join`, and routes a new subnet through the machine.
join_router() { # HOST NET
  local session key
  add_host "$1"
  mkdir -p "$1/ctrl"
  start "$1-cvland" ip netns exec "$1" cvland --socket "/run/$1/cvland.sock" --state-dir "$HOME/$1/cvland"
  local join=(cli "$1" join "https://$CONTROLLER:8443" --no-browser --cvland-socket "/run/$1/cvland.sock")
  eventually refuses key= "${join[@]}"
  key=$(grep -oP 'key=\K[^&]+' printed | tr _- /+)=
  session=$(api auth/login --json '{"tenant": "acme", "name": "ann", "password": "correct-horse-battery"}' | jq -r .accessToken)
  jq -n --arg key "$key" '{wgPublicKey: $key}' | api me/join --oauth2-bearer "$session" --json @- | basenc -w 0 --base64url | "${join[@]}"
  cp "$1/ctrl/token" "$1/token"
  start_machine "$1"
  add_subnet "$1" "$1-printer" "$2"
  cvlanctl route add "$2.0/24" --via "$(cli "$1" status -o json | jq -r .node_id)"
}

create_network
cvlanctl cvlan update office --self-service on --approval off
add_user ann basic
start_machine web
join_router old 192.168.7
eventually reaches web 192.168.7.2

upgrade
start_machine old
eventually reaches web 192.168.7.2
join_router new 192.168.8
eventually prints route_refused cvlanctl node list -o json
fails reaches web 192.168.8.2
cli new set --offer-routes 192.168.8.0/24
eventually reaches web 192.168.8.2
