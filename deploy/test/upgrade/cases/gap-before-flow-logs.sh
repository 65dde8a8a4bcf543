# shellcheck shell=bash
# The time before flow logs were turned on is a gap for scripts and for cvlanctl 0.4. Version 0.5.0 reported it only in `starts`.
# From: 0.4.0 0.5.0
gap='.coverage | .gapCount == 1 and .gaps[0].cause == "off" and .gaps[0].since == .since and (.warnings | length) == 1'
start='.coverage.starts[0].cvlan == "office"'

create_network
cvlanctl cvlan update office --flow-logs on
case $FROM in
  0.4.0) eventually holds "$gap" policy show --usage ;;
  0.5.0) eventually holds "$start and .coverage.gapCount == 0" policy show --usage ;;
esac

upgrade
eventually holds "($gap) and $start" policy show --usage
holds "($gap) and $start" flows
prints 'recorded since' cvlanctl flows
fails grep warning printed
use 0.4.0
prints 'office has no flow logs' cvlanctl flows
