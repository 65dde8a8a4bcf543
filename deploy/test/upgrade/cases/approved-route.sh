# shellcheck shell=bash
# `approved: true` keeps creating a static route that the machine has never advertised.
# From: 0.6.0
add_route() { echo "- {prefix: $1, via: office/nas${2-}}" >>files.yaml; }
run_pipeline() { released cvlanctl apply files.yaml --prune --fail-on-drift --yes; }

create_network
start_machine nas
echo routes: >files.yaml
add_route 192.168.1.0/24 ', approved: true'
run_pipeline

upgrade
raise_level
add_route 192.168.2.0/24 ', approved: true'
run_pipeline
holds '.items | length == 2' route list
