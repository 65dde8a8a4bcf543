#!/usr/bin/env bash
# Writes a CycloneDX software bill of materials for each package: deploy/package/sbom.sh VERSION OUT [STATIC]
# The output is reproducible. If STATIC is not empty, the machine's programs include the C library.
set -euo pipefail
version=$1 out=$(mkdir -p "$2" && cd "$2" && pwd) static=${3-}
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# cargo-cyclonedx writes a file beside each Cargo.toml, so it runs on a copy. It identifies local crates by their paths.
mkdir "$work/tree"
git archive HEAD | tar -C "$work/tree" -x
(cd "$work/tree" && cargo cyclonedx -q --format json --spec-version 1.5 --no-build-deps)
crate() { sed "s|path+file://$work/tree|path+file:///cvlan|g" "$work/tree/$1.cdx.json"; }

# cvlan-api embeds the web UI: the npm packages that it imports, and their dependencies.
imports=$(cd "$work/tree/ui/src" && grep -rhoE --include=*.{ts,tsx,css} --exclude=*.test.ts '(from|@import) "[@a-z][^"]*";$' . | cut -d'"' -f2 | sort -u)
page() {
  jq --arg imports "$imports" '.packages as $all
    | def needs: $all["node_modules/" + .].dependencies // {} | keys[];
    [$imports | split("\n")[] | split("/") | if .[0][:1] == "@" then .[:2] else .[:1] end | join("/") | recurse(needs)] | unique
    | {components: map({name: ., version: $all["node_modules/" + .].version, license: $all["node_modules/" + .].license}
      | {type: "library", "bom-ref": "pkg:npm/\(.name | sub("^@"; "%40"))@\(.version)", name, version, licenses: [{expression: .license}]}
      | .purl = .["bom-ref"])}' "$work/tree/ui/package-lock.json"
}

# A static program contains the build host's C library.
libc() {
  [ -n "$static" ] || { echo '{}'; return; }
  jq -n --arg version "$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)" '{components: [{type: "library", "bom-ref": "pkg:generic/glibc@\($version)",
    name: "glibc", $version, scope: "optional", description: "Part of the static programs alone", licenses: [{expression: "LGPL-2.1-or-later"}], purl: "pkg:generic/glibc@\($version)"}]}'
}

# Merges the lists of a package's components.
package() { # NAME, parts on standard input
  jq -s --arg name "$1" --arg version "$version" '.[0] as $first | {
    bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
    metadata: ($first.metadata | .component = {type: "application", "bom-ref": $name, $name, $version, licenses: [{expression: "Apache-2.0"}]}),
    components: [.[] | (.metadata.component // empty), .components[]?] | unique_by(.["bom-ref"]),
    dependencies: ([{ref: $name, dependsOn: [.[] | .metadata.component["bom-ref"] // empty]}, .[].dependencies[]?]
      | group_by(.ref) | map({ref: .[0].ref, dependsOn: (map(.dependsOn[]?) | unique)}))
  }' >"$out/$1_$version.cdx.json"
}
{ crate nodes/client/cvlan-client; libc; } | package cvlan
{ crate nodes/controller/cvlan-controller; crate cli/cvlan-cli; page; } | package cvlan-controller
crate nodes/vrouter/cvlan-vrouter | package cvlan-gateway
