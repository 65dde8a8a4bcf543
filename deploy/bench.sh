#!/usr/bin/env bash
# Runs benchmarks of cvlan-lab for `make bench`: deploy/bench.sh PROFILE [NAME [RELEASE]]
# Each optimised program costs minutes, so a benchmark gets only those that it measures. Its set-up uses the development build.
set -euo pipefail
cd "$(dirname "$0")/.."
profile=$1
name=${2-}
release=${3-}
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

if [ -n "$release" ]; then
  . deploy/test/upgrade/releases.sh
  [[ $name != page && $name != postgres_view ]] || { echo "BESIDE compares only the benchmarks of cvlan-lab, not $name" >&2; exit 2; }
  commit=$(commit_of "$release")
fi

measured=(cvlan-lab cvlan-api)
supporting=()
only=(${name:+"--only=$name"})
case $name in
  '') measured+=(cvlan-machine vrouterd cvlanctl) ;;
  # The kernel or OpenSSH generates their load, if they have any.
  idle | tunnel | tunnel_singly | tunnel_narrow | tunnel_rules | tunnel_flows | tunnel_lock | ssh_login)
    measured=(cvlan-machine)
    supporting=(cvlan-lab cvlan-api)
    ;;
  # The programs work off a backlog.
  cores | tunnel_cores*)
    measured=(cvlan-machine)
    supporting=(cvlan-lab cvlan-api)
    if [ "$name" = cores ]; then
      measured+=(vrouterd)
      only=(--only=tunnel_cores{,_send,_small,_send_small} --only=gateway_cores{,_small})
    fi
    only+=(--rounds=5)
    ;;
  # Their packets are encrypted before the measurement.
  gateways | gateway_*)
    measured=(vrouterd)
    supporting=(cvlan-lab cvlan-api)
    [ "$name" != gateways ] || only=(--only=gateway_{wireguard_go,software,vpp})
    ;;
  # The kernel generates their load. Each part is long enough for one round.
  relayed | relayed_*)
    measured=(cvlan-api cvlan-machine)
    supporting=(cvlan-lab)
    [ "$name" != relayed ] || only=(--only=relayed_{throughput,singly,limit,loss,latency,switch,pause,memory,flood})
    only+=(--rounds=1)
    ;;
  # Timers decide its result.
  partition)
    measured=(cvlan-api)
    supporting=(cvlan-lab cvlan-machine)
    ;;
  floor_* | seq_write_* | store_* | bulk_* | replay_* | disk_* | filter_* | first_map) measured=(cvlan-lab) ;;
  export_* | snapshot_p99 | backup_p99 | etcd_* | tailscale_*) measured=(cvlan-lab) ;;
  tunnel_small | dns | dns_flood | pairs | rss_agent | userspace) measured+=(cvlan-machine) ;;
  hub | vpp_rules) measured+=(vrouterd) ;;
  growth | fleet | flows_store) measured+=(cvlanctl) ;;
  page) measured=(cvlan-api) ;;
esac

[[ $name != @(|cores|gateways|gateway_*|vpp_rules|tunnel_singly) || $(id -u) != 0 ]] || deploy/tools.sh ethtool

# Builds the programs of the current directory's source, and links them into a directory.
build() { # TARGET PROGRAMS
  # The list of packages decides the features, so only the programs vary.
  cargo build --target-dir "$1" --profile "$profile" --package=cvlan-{controller,client,vrouter,cli,lab} "${measured[@]/#/--bin=}"
  [ ${#supporting[@]} = 0 ] || cargo build --target-dir "$1" --workspace "${supporting[@]/#/--bin=}"
  mkdir "$2"
  ln -t "$2" "${measured[@]/#/"$1/$profile/"}" "${supporting[@]/#/"$1/debug/"}"
}

# cvlan-lab starts the programs beside it. In a new directory, none is left from an earlier build.
mkdir -p "$target"
programs=$(mktemp -d "$target/bench.XXXXXX")
trap 'rm -r "$programs"' EXIT
build "$target" "$programs/current"
if [ -n "$release" ]; then
  # Inside the checkout, Cargo would also apply today's .cargo/config.toml. The source is kept, so that the next run compiles nothing.
  source=${XDG_CACHE_HOME:-$HOME/.cache}/cvlan/releases/$commit
  [ -d "$source" ] || git clone -q --no-checkout . "$source"
  git -C "$source" checkout -q --detach "$commit"
  (cd "$source" && build "$target/beside/$release" "$programs/$release")
  only+=(--beside="$programs/$release")
elif [[ $name = '' || $name = page ]]; then
  (cd ui && PROFILE=$profile node e2e/figures.mjs)
fi
[ "$name" = page ] || "$programs/current/cvlan-lab" bench "${only[@]}"
