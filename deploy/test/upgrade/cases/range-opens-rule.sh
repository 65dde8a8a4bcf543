# shellcheck shell=bash
# 0.4.0 let a range grow into the addresses of an allow rule. That is refused, and any other widening still succeeds.
# From: 0.4.0
# Entry: 0.5.0 A range that would give access
create_network --ipv4 10.20.0.0/24
cvlanctl policy allow 10.20.1.0/24,10.20.4.0/24 tag:db all --name former-labs
cvlanctl cvlan update office --ipv4 10.20.0.0/23 --yes

upgrade
cvlanctl cvlan update office --ipv4 10.20.0.0/22 --yes
refuses range_opens_access cvlanctl cvlan update office --ipv4 10.20.0.0/21 --yes
