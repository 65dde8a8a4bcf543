#!/usr/bin/env bash
# Packs programs, systemd units and completions into an archive, and verifies it: deploy/release.sh PROGRAMS OUT [ARCHIVE]
# The archive unpacks into /usr/local, and is reproducible. Cross-compiled programs cannot generate their man pages and
# completions, so these come from ARCHIVE, the native archive of the same commit.
# COMPRESSION=1 trades size for time, for tests.
set -euo pipefail
programs=$1 out=$2 native_archive=${3-}
# Permissions must not depend on the umask, because unpacking applies them to the directories of /usr/local.
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The library and the tools of a cross compiler have the architecture in their names.
case $(LC_ALL=C readelf -h "$programs/cvlan-api") in
  *X86-64*) arch=x86_64 ;;
  *AArch64*) arch=aarch64 ;;
  *) echo "$programs/cvlan-api is built for an unsupported architecture" >&2; exit 1 ;;
esac
strip='strip'
version_of() { "$1" --version | cut -d' ' -f2; }
if [ "$arch" != "$(uname -m)" ]; then
  strip=$arch-linux-gnu-strip
  version_of() { "qemu-$arch-static" -L "/usr/$arch-linux-gnu" "$1" --version | cut -d' ' -f2; }
fi
version=$(version_of "$programs/cvlan-api")
name=cvlan-$version-linux-$arch
tree=$work/$name
bash=share/bash-completion/completions zsh=share/zsh/site-functions fish=share/fish/vendor_completions.d
mkdir -p "$tree"/{bin,lib/systemd/system,$bash,$zsh,$fish,share/doc/cvlan/docs/{adr,images,reference}} "$out"
commit_time=$(git log -1 --format=%ct 2>/dev/null || echo 0)
[ -z "$native_archive" ] || tar -C "$tree" --strip-components=1 --exclude='*/bin/*' -xzf "$native_archive"
for program in cvlan-api cvlanctl cvlan-machine vrouterd vrouterctl; do
  "$strip" --strip-debug -o "$tree/bin/$program" "$programs/$program"
  chmod 755 "$tree/bin/$program"
done
mv "$tree/bin/"{cvlan-machine,cvland}
ln "$tree/bin/"{cvland,cvlan-ctrl}
ln "$tree/bin/"{cvland,cvlancli}
for program in "$tree"/bin/*; do
  [ -n "$native_archive" ] || SOURCE_DATE_EPOCH=$commit_time deploy/package/man.sh "$program" "$tree/share/man/man1"
done
install -m 644 deploy/systemd/*.{service,path,socket,timer} "$tree/lib/systemd/system"
install -D -m 644 deploy/systemd/sysusers.conf "$tree/lib/sysusers.d/cvlan.conf"
for program in cvlanctl cvlancli vrouterctl; do
  [ -z "$native_archive" ] || continue
  # A completion script invokes the program as it is invoked here, so use the bare name.
  completion() { (cd "$tree/bin" && PATH=.:$PATH COMPLETE=$1 "$program"); }
  completion bash >"$tree/$bash/$program"
  completion fish >"$tree/$fish/$program.fish"
  completion zsh >"$tree/$zsh/_$program"
  # zsh loads the file at the first completion, which the file must also perform.
  echo "if [[ \${funcstack[1]} == _$program ]]; then _clap_dynamic_completer_$program \"\$@\"; fi" >>"$tree/$zsh/_$program"
done
install -m 644 README.md CHANGELOG.md SECURITY.md LICENSE "$tree/share/doc/cvlan"
install -m 644 docs/*.md docs/openapi.json "$tree/share/doc/cvlan/docs"
install -m 644 docs/adr/*.md "$tree/share/doc/cvlan/docs/adr"
install -m 644 docs/reference/*.md "$tree/share/doc/cvlan/docs/reference"
install -m 644 docs/images/*.png "$tree/share/doc/cvlan/docs/images"
install -D -m 644 -t "$tree/share/doc/cvlan/docs/fail2ban" deploy/fail2ban/cvlan.conf
chmod -R u=rwX,go=rX "$tree"

tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$commit_time" -cf - "$name" | gzip -n "-${COMPRESSION:-9}" >"$out/$name.tar.gz"
(cd "$out" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")

# Verifies the unpacked archive: every program starts, and systemd accepts every unit.
mkdir "$work/local"
tar -C "$work/local" --strip-components=1 -xzf "$out/$name.tar.gz"
wrong_modes=$(tar -tvzf "$out/$name.tar.gz" | grep -vE '^(drwxr-xr-x|[h-]rw[x-]r-[x-]r-[x-]) 0/0 ' || true)
[ -z "$wrong_modes" ] || { echo "wrong owner or mode in the archive: $wrong_modes" >&2; exit 1; }
for program in "$work"/local/bin/*; do
  [ "$(version_of "$program")" = "$version" ] || { echo "${program##*/} is not of version $version" >&2; exit 1; }
done
# Every relative link of the manual must resolve. Links with ../ point to the sources.
links=$(cd "$work/local/share/doc/cvlan" && grep -IroE '\]\([A-Za-z0-9][A-Za-z0-9./-]*' . | sed 's/:](/ /' | grep -vE ' https?$')
while read -r page link; do
  [ -e "$work/local/share/doc/cvlan/$(dirname "$page")/$link" ] || { echo "$page links to $link, which the archive lacks" >&2; exit 1; }
done <<<"$links"
if command -v systemd-analyze >/dev/null; then
  sed -i "s|/usr/local/bin|$work/local/bin|" "$work"/local/lib/systemd/system/*
  # systemd-analyze only warns about unknown settings, so check its output.
  warnings=$(SYSTEMD_UNIT_PATH="$work/local/lib/systemd/system:" systemd-analyze verify "$work"/local/lib/systemd/system/*.service 2>&1 || true)
  if grep cvla <<<"$warnings" >&2; then
    exit 1
  fi
fi
echo "$out/$name.tar.gz"
