# shellcheck shell=bash
# A static route with `approved: true` stays. A checked plan creates no further one.
# Entry: 0.7.0 A route with `approved: true`
# From: 0.6.0
add_route() { echo "- {prefix: $1, via: office/nas${2-}}" >>files.yaml; }
run_pipeline() { released cvlanctl apply files.yaml --prune --fail-on-drift --yes; }

create_network
start_machine nas
echo routes: >files.yaml
add_route 192.168.1.0/24 ', approved: true'
run_pipeline

upgrade
add_route 192.168.2.0/24 ', approved: true'
add_route 192.168.3.0/24
prints 'does not advertise it' run_pipeline
holds '[.items[].prefix] | sort == ["192.168.1.0/24", "192.168.3.0/24"]' route list
