# Everything that `make dist` needs. dist.sh builds this image, and sets RUST_VERSION from rust-toolchain.toml.
# The programs link to the base's glibc, so a base newer than Debian 12 gives packages that older systems cannot run.
ARG RUST_VERSION
ARG BASE_IMAGE=docker.io/library/debian:bookworm-slim
ARG RUST_IMAGE=docker.io/library/rust:${RUST_VERSION}-slim-bookworm
ARG NODE_IMAGE=docker.io/library/node:22-bookworm-slim

FROM ${RUST_IMAGE} AS rust
FROM ${NODE_IMAGE} AS node

FROM ${BASE_IMAGE}
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
      build-essential ca-certificates git jq openssl help2man rpm apt-utils createrepo-c gpg gpg-agent nftables >/dev/null && \
    apt-get clean && rm -rf /var/lib/apt/lists/*

COPY --from=rust /usr/local/rustup /usr/local/rustup
COPY --from=rust /usr/local/cargo /usr/local/cargo
ARG RUST_VERSION
# RUSTUP_TOOLCHAIN overrides rust-toolchain.toml, whose linters rustup would download for each build.
ENV RUSTUP_HOME=/usr/local/rustup RUSTUP_TOOLCHAIN=${RUST_VERSION} RUSTUP_AUTO_INSTALL=0 CARGO_HOME=/usr/local/cargo \
    PATH=/usr/local/cargo/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
RUN cargo install -q --debug --locked --config profile.dev.debug=false cargo-cyclonedx@0.5.7 && rm -rf /usr/local/cargo/registry

# The cross toolchain, unless ARCH names only the native architecture.
ARG ARCH
RUN set -e; for arch in ${ARCH:-x86_64 aarch64}; do \
      case $arch in \
        "$(uname -m)") continue ;; \
        x86_64) packages="gcc-x86-64-linux-gnu libc6-dev-amd64-cross" ;; \
        aarch64) packages="gcc-aarch64-linux-gnu libc6-dev-arm64-cross" ;; \
      esac; \
      rustup target add "$arch-unknown-linux-gnu"; \
      apt-get update -qq; \
      DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages qemu-user-static >/dev/null; \
      apt-get clean; \
      rm -rf /var/lib/apt/lists/*; \
    done

COPY --from=node /usr/local/bin/node /usr/local/bin/
COPY --from=node /usr/local/lib/node_modules/npm /usr/local/lib/node_modules/npm
RUN ln -sf ../lib/node_modules/npm/bin/npm-cli.js /usr/local/bin/npm && npm --version

# /cache is a volume. npm trusts the base's CA certificates, as apt and Cargo do.
ENV CARGO_HOME=/cache/cargo CARGO_TARGET_DIR=/cache/target npm_config_cache=/cache/npm PATH=/cache/cargo/bin:${PATH} \
    NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt
COPY dist-inside.sh /usr/local/bin/
