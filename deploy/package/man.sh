#!/usr/bin/env bash
# Generates man pages for a program and its subcommands from --help: deploy/package/man.sh PROGRAM OUT
# cvlanctl-node-create(1) describes `cvlanctl node create`. SOURCE_DATE_EPOCH sets their date.
set -euo pipefail
program=$1 out=$2 name=$(basename "$1")
mkdir -p "$out"
version="$name $("$program" --version | cut -d' ' -f2)"

pages() { # COMMAND…
  local help about page command
  help=$("$program" "$@" --help)
  about=$(head -1 <<<"$help")
  page=$(IFS=-; echo "$name${*:+-$*}")
  (cd "$(dirname "$program")" && PATH=.:$PATH help2man --no-info --no-discard-stderr --version-string="$version" --name="${about%.}" "$name${*:+ $*}") |
    sed "s/^\.TH [^ ]*/.TH ${page^^}/; s/^${name}-*[a-z]* \\\\- /$page \\\\- /" | gzip -9n >"$out/$page.1.gz"
  # Subcommands are listed between the usage and the first option, indented by two spaces. Their descriptions are indented further.
  sed -n '/^Usage:/,/^ \{2,6\}-/s/^  \([a-z][a-z-]*\).*/\1/p' <<<"$help" | while read -r command; do
    [ "$command" = help ] || pages "$@" "$command"
  done
}
pages
