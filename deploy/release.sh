#!/usr/bin/env bash
# Packs built programs, their systemd units and completions into one archive, and tries it: deploy/release.sh PROGRAMS OUT [ARCHIVE]
# It is laid out to be unpacked in /usr/local. The same programs and commit give the same bytes. Programs for another
# architecture do not write their man pages and completions here: these come from ARCHIVE, this computer's of the same commit.
# COMPRESSION=1 trades size for time, for tests.
set -euo pipefail
programs=$1 out=$2 own=${3-}
# The archive has the same modes whatever the umask: closed folders would close those of /usr/local.
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The library and the tools of a cross compiler have the architecture in their names.
case $(LC_ALL=C readelf -h "$programs/cvlan-api") in
  *X86-64*) arch=x86_64 ;;
  *AArch64*) arch=aarch64 ;;
  *) echo "$programs/cvlan-api is for an architecture that no release is made for" >&2; exit 1 ;;
esac
strip=strip
version_of() { "$1" --version | cut -d' ' -f2; }
if [ "$arch" != "$(uname -m)" ]; then
  strip=$arch-linux-gnu-strip
  version_of() { "qemu-$arch-static" -L "/usr/$arch-linux-gnu" "$1" --version | cut -d' ' -f2; }
fi
version=$(version_of "$programs/cvlan-api")
name=cvlan-$version-linux-$arch
tree=$work/$name
bash=share/bash-completion/completions zsh=share/zsh/site-functions fish=share/fish/vendor_completions.d
mkdir -p "$tree"/{bin,lib/systemd/system,$bash,$zsh,$fish,share/doc/cvlan/docs/{adr,images}} "$out"
made=$(git log -1 --format=%ct 2>/dev/null || echo 0)
[ -z "$own" ] || tar -C "$tree" --strip-components=1 --exclude='*/bin/*' -xzf "$own"
for program in cvlan-api cvlanctl cvlan-machine vrouterd vrouterctl; do
  "$strip" --strip-debug -o "$tree/bin/$program" "$programs/$program"
  chmod 755 "$tree/bin/$program"
done
mv "$tree/bin/"{cvlan-machine,cvland}
ln "$tree/bin/"{cvland,cvlan-ctrl}
ln "$tree/bin/"{cvland,cvlancli}
for program in "$tree"/bin/*; do
  [ -n "$own" ] || SOURCE_DATE_EPOCH=$made deploy/package/man.sh "$program" "$tree/share/man/man1"
done
install -m 644 deploy/systemd/*.{service,path} "$tree/lib/systemd/system"
for program in cvlanctl cvlancli vrouterctl; do
  [ -z "$own" ] || continue
  # The scripts call the program as it is called here: by its name.
  completion() { (cd "$tree/bin" && PATH=.:$PATH COMPLETE=$1 "$program"); }
  completion bash >"$tree/$bash/$program"
  completion fish >"$tree/$fish/$program.fish"
  completion zsh >"$tree/$zsh/_$program"
  # zsh reads the file at the first use, and has to complete that already.
  echo "if [[ \${funcstack[1]} == _$program ]]; then _clap_dynamic_completer_$program \"\$@\"; fi" >>"$tree/$zsh/_$program"
done
install -m 644 README.md CHANGELOG.md LICENSE "$tree/share/doc/cvlan"
install -m 644 docs/*.md "$tree/share/doc/cvlan/docs"
install -m 644 docs/adr/*.md "$tree/share/doc/cvlan/docs/adr"
install -m 644 docs/images/*.png "$tree/share/doc/cvlan/docs/images"
chmod -R u=rwX,go=rX "$tree"

tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$made" -cf - "$name" | gzip -n "-${COMPRESSION:-9}" >"$out/$name.tar.gz"
(cd "$out" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")

# As it is installed: every program starts, and systemd takes every unit.
mkdir "$work/local"
tar -C "$work/local" --strip-components=1 -xzf "$out/$name.tar.gz"
closed=$(tar -tvzf "$out/$name.tar.gz" | grep -vE '^(drwxr-xr-x|[h-]rw[x-]r-[x-]r-[x-]) 0/0 ' || true)
[ -z "$closed" ] || { echo "wrong owner or mode in the archive: $closed" >&2; exit 1; }
for program in "$work"/local/bin/*; do
  [ "$(version_of "$program")" = "$version" ] || { echo "${program##*/} is not of version $version" >&2; exit 1; }
done
# The manual has every page of its own that it links to. Links with ../ lead to the sources.
links=$(cd "$work/local/share/doc/cvlan" && grep -roE '\]\([A-Za-z0-9][A-Za-z0-9./-]*' . | sed 's/:](/ /' | grep -vE ' https?$')
while read -r page link; do
  [ -e "$work/local/share/doc/cvlan/$(dirname "$page")/$link" ] || { echo "$page links to $link, which the archive lacks" >&2; exit 1; }
done <<<"$links"
if command -v systemd-analyze >/dev/null; then
  sed -i "s|/usr/local/bin|$work/local/bin|" "$work"/local/lib/systemd/system/*
  # It ignores what it does not know, and says so.
  said=$(SYSTEMD_UNIT_PATH="$work/local/lib/systemd/system:" systemd-analyze verify "$work"/local/lib/systemd/system/*.service 2>&1 || true)
  if grep cvla <<<"$said" >&2; then
    exit 1
  fi
fi
echo "$out/$name.tar.gz"
