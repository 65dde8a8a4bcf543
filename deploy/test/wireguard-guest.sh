#!/usr/bin/env bash
# Boots Debian's kernel under QEMU on the bridge br0, and pings a peer through its WireGuard module.
# Run it in a test's network namespace: deploy/test/wireguard-guest.sh WG-QUICK-FILE LAN-ADDRESS/LENGTH PEER
set -euo pipefail
# shellcheck source=deploy/test/lib.sh
. "$(dirname "$0")/lib.sh"
kernel=$TOOLS/debian-kernel
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cp -a "$kernel/initramfs" "$work/root"
grep -vE '^(Address|DNS|MTU) ' "$1" >"$work/root/wg0.conf"
address=$(sed -n 's/^Address = \([0-9.]*\).*/\1/p' "$1")
install /dev/stdin "$work/root/init" <<END
#!/busybox sh
set -e
/busybox mkdir -p /bin; /busybox --install -s /bin
# A module for a missing CPU feature refuses to load.
for module in /modules/*; do insmod \$module || true; done
ip link set eth0 up; ip address add $2 dev eth0
ip link add wg0 type wireguard; /usr/bin/wg setconf wg0 /wg0.conf
ip link set wg0 up; ip address add $address/32 dev wg0; ip route add $3 dev wg0
for _ in \$(seq 60); do ! ping -c 1 -W 1 $3 || break; done
# Every length of padding, a full packet, and fragments.
for size in \$(seq 56 72) 1392 8000; do ping -q -c 1 -W 30 -s \$size $3; done
echo 'all pings have a reply'
poweroff -f
END
(cd "$work/root" && find . | ./busybox cpio -o -H newc) >"$work/initrd"

ip tuntap add guest mode tap
ip link set guest master br0 up
timeout "$WAIT_TIMEOUT" qemu-system-x86_64 -accel tcg -m 256 -nodefaults -display none -no-reboot -serial "file:$work/console" \
  -kernel "$kernel/vmlinuz" -initrd "$work/initrd" -append 'console=ttyS0 quiet panic=-1' \
  -netdev tap,id=lan,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= || true
grep 'all pings have a reply' "$work/console" || { cat "$work/console"; exit 1; }
