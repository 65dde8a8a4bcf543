#!/usr/bin/env bash
# Tests the alerts on synthetic series, and parses every query of the dashboard.
set -euo pipefail
cd "$(dirname "$0")"
. ../test/lib.sh
../test/install.sh promtool

promtool test rules alerts.test.yml
queries=$(mktemp)
trap 'rm -f "$queries"' EXIT
{
  printf 'groups:\n- name: dashboard\n  rules:\n'
  # A JSON string is also a YAML string.
  # shellcheck disable=SC2016 # a Grafana variable
  sed -n 's/^ *"expr": \(".*"\),$/\1/p' grafana.json | sed 's/\$__rate_interval/5m/g' |
    awk '{ print "  - record: panel" NR "\n    expr: " $0 }'
} >"$queries"
[ "$(grep -c 'expr:' "$queries")" = "$(grep -o '"expr"' grafana.json | wc -l)" ] || { echo "not every query of grafana.json was read" >&2; exit 1; }
promtool check rules "$queries"
