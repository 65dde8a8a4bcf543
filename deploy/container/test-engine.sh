# shellcheck shell=bash
# Podman and the settings of dist.sh for test-dist.sh. Images and volumes stay in the tools' cache, apart from the user's own.

mkdir -p "${TOOLS:?}/builder"
export CONTAINERS_STORAGE_CONF=$TOOLS/builder/storage.conf CONTAINERS_CONF=$TOOLS/builder/containers.conf
cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "overlay"
graphroot = "$TOOLS/builder/storage"
runroot = "/run/cvlan-builder"
END
# Podman's default limits exceed those of a host that is itself a container or a small virtual machine.
cat >"$CONTAINERS_CONF" <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
END

# With the host's network, Podman adds no bridge and no firewall rules. Cross-compiling needs a download from rustup's server.
ARCH=$(uname -m)
RUST_IMAGE=localhost/rust:$(rustc -V | cut -d' ' -f2)
export TOOL=podman NETWORK=host ARCH BASE_IMAGE=localhost/debian RUST_IMAGE NODE_IMAGE=localhost/node
