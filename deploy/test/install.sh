#!/usr/bin/env bash
# Installs the test tools that Debian does not package into the user's cache: deploy/test/install.sh cargo-nextest step-ca …
# With micromamba it uses conda-forge's builds. Without it, it compiles them, which adds some minutes once.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
mkdir -p "$TOOLS/bin"
exec 9>"$TOOLS/lock"
flock 9

from_conda() { # PROGRAM PACKAGE
  command -v micromamba >/dev/null || return 1
  rm -rf "${TOOLS:?}/$1"
  micromamba create -q -y -p "$TOOLS/$1" -c conda-forge "$2" >/dev/null && ln -sf "$TOOLS/$1/bin/$1" "$TOOLS/bin/$1"
}
from_crates() { # PROGRAM VERSION
  (cd "$TOOLS" && env -u CARGO_TARGET_DIR cargo install -q --debug --locked --root "$TOOLS" "$1@$2")
}

# Go 1.21 and later fetch the toolchain that a module asks for. Debian 12 has Go 1.19.
go_with_toolchains() {
  if [ -n "$(go env GOTOOLCHAIN)" ]; then command -v go; return; fi
  local module directory
  module=golang.org/toolchain@v0.0.1-go1.25.5.linux-$(go env GOARCH)
  directory=$(cd "$TOOLS" && go mod download -json "$module" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')
  [ -n "$directory" ] || { echo "$(go version) is too old, and $module cannot be fetched: install a newer Go" >&2; return 1; }
  chmod -R +x "$directory/bin" "$directory/pkg/tool"
  echo "$directory/bin/go"
}
from_go() { # [FLAG…] PACKAGE
  local go
  go=$(go_with_toolchains)
  # Without optimisation and debug information it compiles faster.
  (cd "${MODULE:-$TOOLS}" && GOTOOLCHAIN=auto CGO_ENABLED=0 GOBIN=${DESTINATION:-$TOOLS/bin} "$go" install -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' "$@")
}

# The stock Tailscale client, as one program that is the CLI when it is called `tailscale`. It resolves names in `netstack`.
install_tailscale() { # DIRECTORY VERSION
  local omitted=(ace acme appconnectors aws bakedroots bird capture clientupdate cloud completion completion_scripts conn25 dbus
    debugeventbus debugportmapper desktop_sessions doctor drive flashappliance identityfederation kube logtail netlog networkmanager
    oauthkey outboundproxy portlist portmapper posture qrcodes relayserver remoteconfig resolved serve ssh synology syspolicy systray
    taildrop tailnetlock tap tpm wakeonlan webbrowser webclient)
  # The full client lacks only the upload of logs.
  [ "$1" != tailscale-full ] || omitted=(logtail)
  mkdir -p "$TOOLS/$1"
  ln -sf tailscaled "$TOOLS/$1/tailscale"
  DESTINATION=$TOOLS/$1 from_go -tags "ts_include_cli$(printf ',ts_omit_%s' "${omitted[@]}")" "tailscale.com/cmd/tailscaled@$2"
}

# It is built in its module's directory, where Go needs only pinned versions, and checks them against its go.sum.
install_headscale() {
  local go module=github.com/juanfont/headscale@v0.29.3
  go=$(go_with_toolchains)
  (cd "$TOOLS" && GOTOOLCHAIN=auto "$go" mod download "$module")
  MODULE=$("$go" env GOMODCACHE)/$module from_go ./cmd/headscale
}

# Dex's releases are no Go modules, and its API is a second module, which its go.mod replaces. Both are taken from one commit.
install_dex() {
  local go commit=20261021142137-75eb19238e10
  go=$(go_with_toolchains)
  mkdir -p "$TOOLS/dex"
  printf 'module dex\n\ngo 1.27.0\n' >"$TOOLS/dex/go.mod"
  (cd "$TOOLS/dex" && GOTOOLCHAIN=auto "$go" get "github.com/dexidp/dex/cmd/dex@v0.0.0-$commit" "github.com/dexidp/dex/api/v2@v2.4.1-0.$commit")
  MODULE=$TOOLS/dex from_go github.com/dexidp/dex/cmd/dex
}

install_keycloak() {
  local root=$TOOLS/keycloak.part
  deploy/tools.sh mvn
  rm -rf "$root" && mkdir -p "$root/data" && cd "$root"
  mvn -q -B dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:26.5.6:tar.gz -DoutputDirectory=.
  tar --strip-components=1 -xzf keycloak-*.tar.gz
  rm keycloak-*.tar.gz
  bin/kc.sh build --db dev-mem >/dev/null
  mv "$root" "$TOOLS/keycloak"
}

install_python() {
  python3 -m venv --clear "$TOOLS/python"
  "$TOOLS/python/bin/pip" install -q --disable-pip-version-check vpp-papi==2.4.2 check-jsonschema==0.40.0 kubernetes-validate==1.37.0
  ln -sf "$TOOLS"/python/bin/{check-jsonschema,kubernetes-validate} "$TOOLS/bin"
}

install_schemathesis() {
  python3 -m venv --clear "$TOOLS/schemathesis"
  "$TOOLS/schemathesis/bin/pip" install -q --disable-pip-version-check schemathesis==4.32.5 openapi-spec-validator==0.7.2
  ln -sf "$TOOLS"/schemathesis/bin/{openapi-spec-validator,schemathesis} "$TOOLS/bin"
}

install_ansible() {
  python3 -m venv --clear "$TOOLS/ansible"
  "$TOOLS/ansible/bin/pip" install -q --disable-pip-version-check ansible-core==2.19.15
  ln -sf "$TOOLS"/ansible/bin/{ansible-inventory,ansible-playbook,ansible} "$TOOLS/bin"
}

download_debs() { # PACKAGE…
  local sudo=()
  [ "$(id -u)" = 0 ] || sudo=(sudo -n)
  apt-get download -qq "$@" 2>/dev/null || { "${sudo[@]}" apt-get update -qq && apt-get download -qq "$@"; }
}

# Installing Debian's package would also start a Prometheus server, so only the tool is unpacked.
install_promtool() {
  cd "$TOOLS"
  download_debs prometheus
  dpkg-deb --fsys-tarfile prometheus_*.deb | tar -C bin --strip-components=3 -x ./usr/bin/promtool
  rm prometheus_*.deb
}

# Installing the package would replace this host's resolver, so it is only unpacked. It needs systemd's library in its own version.
install_resolved() {
  local root=$TOOLS/resolved file libraries
  rm -rf "$root" && mkdir "$root" && cd "$root"
  download_debs systemd-resolved libsystemd-shared
  for file in *.deb; do dpkg-deb -x "$file" .; done
  libraries=$(find "$root" -name 'libsystemd-shared-*.so' -printf %h)
  for file in "$root/usr/bin/resolvectl" "$(find "$root" -type f -path '*/lib/systemd/systemd-resolved')"; do
    printf '#!/bin/sh\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$libraries" "$file" | install /dev/stdin "$TOOLS/bin/${file##*/}"
  done
}

container_packages=systemd,systemd-sysv,dbus,iproute2,iputils-ping,procps,curl,nftables,openssh-server

# The root file system of the containers in which the packages run under systemd.
install_debian() {
  deploy/tools.sh mmdebstrap
  rm -rf --one-file-system "$TOOLS/debian.part"
  mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --include=$container_packages bookworm "$TOOLS/debian.part"
  # The tests of SSH start it.
  find "$TOOLS/debian.part/etc/systemd/system" -name 'ssh*' -delete
  mv "$TOOLS/debian.part" "$TOOLS/debian"
}

# The same with the programs that the guides name, for the story of the manual. Its hosts cannot download them.
install_debian_story() {
  local root=$TOOLS/debian-story.part
  deploy/tools.sh mmdebstrap
  rm -rf --one-file-system "$root"
  mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --dpkgopt=path-exclude=/usr/share/{doc,man,locale}/'*' \
    --include=$container_packages,systemd-resolved,certbot,lego,nginx,caddy bookworm "$root"
  # Each chapter starts the services that it needs.
  find "$root/etc/systemd/system" -regextype egrep -regex '.*/[^/]*(ssh|resolve|certbot|nginx|caddy)[^/]*' -delete
  rm -f "$root/etc/resolv.conf" && : >"$root/etc/resolv.conf"
  mv "$root" "$TOOLS/debian-story"
}

# The root file system of the real hosts in nodes/testkit.
install_debian_host() {
  local root=$TOOLS/debian-host.part
  local packages=(systemd systemd-sysv dbus procps iproute2 iputils-ping nftables iptables busybox-static docker.io docker-cli
    network-manager firewalld ufw systemd-resolved polkitd wireguard-tools docker-compose haproxy binutils ca-certificates openssh-server
    openvpn wireguard-go dnsmasq-base)
  deploy/tools.sh mmdebstrap
  rm -rf --one-file-system "$root"
  mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --dpkgopt=path-exclude=/usr/share/{doc,man,locale}/'*' \
    --include="${packages[*]}" trixie "$root"
  # Each test starts the services that it needs.
  find "$root/etc/systemd/system" -mindepth 1 -delete
  # systemd would replace a missing file with a link to the stub of systemd-resolved.
  rm -f "$root/etc/resolv.conf" && : >"$root/etc/resolv.conf"
  echo host >"$root/etc/hostname"
  echo '127.0.0.1 localhost host' >"$root/etc/hosts"
  # NetworkManager ignores veth devices by default.
  printf '[main]\ndns=default\nrc-manager=file\nsystemd-resolved=false\n[device]\nmatch-device=interface-name:wan\nmanaged=1\n' >"$root/etc/NetworkManager/conf.d/tests.conf"
  mv "$root" "$TOOLS/debian-host"
}

# Debian's kernel, and the files of a guest that runs its WireGuard. It needs debian-host.
install_debian_kernel() {
  local root=$TOOLS/debian-kernel.part host=$TOOLS/debian-host modules module number=10
  deploy/tools.sh kmod
  rm -rf "$root" && mkdir -p "$root/initramfs/modules" && cd "$root"
  download_debs linux-image-cloud-amd64
  download_debs "$(dpkg-deb -f linux-image-cloud-amd64_*.deb Depends | grep -o 'linux-image-[^ ,]*')"
  dpkg-deb -x linux-image-[0-9]*.deb package
  [ -e package/lib ] || ln -s usr/lib package/lib
  modules=$(ls package/lib/modules)
  depmod -b package "$modules"
  modprobe -d package -S "$modules" --show-depends -a virtio_pci virtio_net wireguard | awk '$1 == "insmod" && !known[$2]++ { print $2 }' |
    while read -r module; do cp "$module" "initramfs/modules/$((number++))-${module##*/}"; done
  cp "$host/usr/bin/busybox" initramfs
  chroot "$host" tar -C / -ch usr/bin/wg lib64/ld-linux-x86-64.so.2 lib/x86_64-linux-gnu/libc.so.6 | tar -C initramfs -x
  mv package/boot/vmlinuz-* vmlinuz
  rm -r package ./*.deb
  mv "$root" "$TOOLS/debian-kernel"
}

# The toolchain image of deploy/container/dist.sh, built without a container registry. Its three parent images are imported:
# a minimal Debian, and this host's Rust and Node.js in the layout of their official images.
install_builder() {
  local rust toolchain proxy tree=$TOOLS/builder/rust
  . deploy/container/test-engine.sh
  rust=$(rustc -V | cut -d' ' -f2)
  toolchain=usr/local/rustup/toolchains/$rust-$(rustc -vV | sed -n 's/^host: //p')
  if ! podman image exists "$BASE_IMAGE"; then
    # A host behind a TLS proxy needs its CA certificates in the container too.
    mmdebstrap --quiet --variant=apt --skip=output/dev --customize-hook='copy-in /usr/local/share/ca-certificates /usr/local/share' \
      bookworm "$TOOLS/builder/base.tar"
    podman import -q "$TOOLS/builder/base.tar" "$BASE_IMAGE" >/dev/null
    rm "$TOOLS/builder/base.tar"
  fi
  if ! podman image exists "$RUST_IMAGE"; then
    mkdir -p "$tree/usr/local/cargo/bin" "$tree/$toolchain"
    cp -L "$(command -v rustup)" "$tree/usr/local/cargo/bin"
    for proxy in cargo rustc; do ln -sf rustup "$tree/usr/local/cargo/bin/$proxy"; done
    cp -a "$(rustc --print sysroot)"/{bin,lib} "$tree/$toolchain"
    import_directory "$tree" "$RUST_IMAGE"
  fi
  if ! podman image exists "$NODE_IMAGE"; then
    install -D "$(command -v node)" "$tree/usr/local/bin/node"
    mkdir -p "$tree/usr/local/lib/node_modules"
    cp -aL "$(dirname "$(realpath "$(command -v npm)")")/.." "$tree/usr/local/lib/node_modules/npm"
    import_directory "$tree" "$NODE_IMAGE"
  fi
  # On a host that cannot run containers, the test reports that it is skipped.
  ! podman run --rm --network none "$BASE_IMAGE" true || deploy/container/dist.sh toolchain
  # Removes the layers of earlier toolchains.
  podman image prune -f >/dev/null
}
import_directory() { tar -C "$1" -c . | podman import -q - "$2" >/dev/null && rm -r "$1"; } # DIRECTORY IMAGE

# An image from an older checkout lacks this program.
for program in debian/usr/sbin/sshd debian-host/usr/sbin/dnsmasq; do
  image=${program%%/*}
  [[ " $* " != *" $image "* || -e $TOOLS/$program ]] || rm -rf --one-file-system "${TOOLS:?}/$image"
done

for program in "$@"; do
  if [ -x "$TOOLS/bin/$program" ] || [[ $program =~ ^(debian|keycloak) && -d $TOOLS/$program ]]; then continue; fi
  if [ -x "$TOOLS/$program/tailscaled" ]; then continue; fi
  echo "Installing $program into $TOOLS" >&2
  case $program in
    cargo-nextest) from_conda "$program" cargo-nextest=0.9.132 || from_crates "$program" 0.9.132 ;;
    cargo-deny) from_conda "$program" cargo-deny=0.19 || from_crates "$program" 0.19.0 ;;
    helm) from_conda "$program" kubernetes-helm=4 || from_go helm.sh/helm/v4/cmd/helm@v4.0.4 ;;
    step-ca) from_go -tags noazurekms,nomysql,nopgx,nobadgerv1,nobbolt github.com/smallstep/certificates/cmd/step-ca@v0.30.0 ;;
    tailscale | tailscale-full) install_tailscale "$program" v1.102.5 ;;
    tailscale-oldest) install_tailscale "$program" v1.80.3 ;;
    headscale) install_headscale ;;
    dex) install_dex ;;
    keycloak) (install_keycloak) ;;
    kubernetes-validate) install_python ;;
    schemathesis) install_schemathesis ;;
    ansible) install_ansible ;;
    # `go install` cannot build OpenTofu, whose go.mod has replace directives.
    tofu) from_conda "$program" opentofu=1.11 || command -v tofu >/dev/null || { echo "Install OpenTofu, or micromamba" >&2; exit 77; } ;;
    debian) install_debian ;;
    debian-story) install_debian_story ;;
    debian-host) install_debian_host ;;
    debian-kernel) (install_debian_kernel) ;;
    builder) (install_builder) ;;
    systemd-resolved) (install_resolved) ;;
    promtool) command -v promtool >/dev/null || (install_promtool) ;;
    *) echo "$0: unknown tool $program" >&2; exit 2 ;;
  esac
done
