#!/usr/bin/env bash
# test.sh PROGRAMS_DIRECTORY: checks and builds the provider, then runs scenarios.sh in a network namespace.
set -euo pipefail
bin=$(realpath "${1:?usage: test.sh PROGRAMS_DIRECTORY}")
cd "$(dirname "$0")/../.."
# shellcheck source=deploy/test/lib.sh
. deploy/test/lib.sh

# Go 1.21 and later fetch the toolchain that go.mod asks for.
[ -n "$(go env GOTOOLCHAIN 2>/dev/null)" ] || { skip "the Terraform provider needs Go 1.21 or later"; exit; }
work=$(mktemp -d "${TMPDIR:-/tmp}/cvlan-tf.XXXXXX")
trap 'rm -rf "$work"' EXIT
# Prints the manual's only code block of a language.
manual() { awk -v start="\`\`\`$1" '$0 == "```" { inside = 0 } inside; $0 == start { inside = 1 }' docs/terraform.md; }

export CGO_ENABLED=0
unformatted=$(gofmt -l deploy/terraform)
[ -z "$unformatted" ] || { echo "Run gofmt -w on: $unformatted" >&2; exit 1; }
go vet -C deploy/terraform ./...
isolated go test -C deploy/terraform ./...
# The manual installs below HOME. Go keeps its caches and settings.
go_cache=$(go env GOCACHE) go_modules=$(go env GOMODCACHE) go_settings=$(go env GOENV)
manual sh | HOME=$work GOCACHE=$go_cache GOMODCACHE=$go_modules GOENV=$go_settings bash -eu

for program in tofu curl jq; do
  command -v $program >/dev/null || { skip "the scenarios of the Terraform provider need $program"; exit; }
done
mkdir "$work/main"
manual hcl >"$work/main/main.tf"
isolated deploy/terraform/scenarios.sh "$bin" "$work"
