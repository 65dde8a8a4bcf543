#!/usr/bin/env bash
# Runs a command several times under CPU load and random pauses: deploy/test/stress.sh TIMES COMMAND…
# Two busy loops run beside it. Every 4 to 12 s all its processes are frozen for a second, unless PAUSES=0.
set -euo pipefail
times=$1; shift
[[ $times =~ ^[1-9][0-9]*$ ]] || { echo "TIMES=$times is not a positive number" >&2; exit 2; }
background=() group=

cleanup() {
  kill "${background[@]}" 2>/dev/null || true
  wait
  [ -z "$group" ] || { echo 0 >"$group/cgroup.freeze"; rmdir "$group" 2>/dev/null || true; }
}
trap cleanup EXIT

# The freezer is invisible to the tests, unlike SIGSTOP, which some of them use themselves.
if [ "${PAUSES:-1}" != 0 ]; then
  root=$(findmnt -rn -t cgroup2 -o TARGET | head -1)
  if [ -n "$root" ] && mkdir "$root/cvlan-stress-$$" 2>/dev/null; then
    group=$root/cvlan-stress-$$
    while [ -e /proc/$$ ]; do
      sleep $((4 + RANDOM % 9))
      echo 1 >"$group/cgroup.freeze" && sleep 1 && echo 0 >"$group/cgroup.freeze"
    done >/dev/null 2>&1 &
    background+=($!)
  else
    echo "SKIPPED: the pauses need root and cgroup v2"
  fi
fi
for _ in $(seq "${LOOPS:-2}"); do
  while [ -e /proc/$$ ]; do :; done &
  background+=($!)
done

failed=0
for run in $(seq "$times"); do
  echo "Run $run of $times"
  (
    [ -z "$group" ] || echo $BASHPID >"$group/cgroup.procs"
    exec "$@"
  ) || failed=$((failed + 1))
done
echo "$failed of $times runs failed"
[ $failed = 0 ]
