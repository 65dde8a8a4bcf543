# shellcheck shell=sh
# The container engine, for build.sh and dist.sh.

# Sets `tool` to TOOL, or else to the first candidate that responds. A client without its daemon does not count.
select_engine() { # CANDIDATE…
  engine_errors=
  for tool in ${TOOL:-"$@"}; do
    command -v "$tool" >/dev/null || continue
    if engine_error=$("$tool" info 2>&1 >/dev/null); then return; fi
    engine_errors="$engine_errors$tool: $engine_error
"
  done
  if [ -z "$engine_errors" ]; then
    echo "No container engine is installed. Install one of: ${TOOL:-$*}" >&2
  else
    printf %s "$engine_errors" >&2
    echo "No container engine responds. Start Docker and check that you may use it, or on macOS run: podman machine start" >&2
  fi
  exit 1
}

build_images() { # CONTEXT TAG
  timestamp=--timestamp=0
  [ "${tool##*/}" != docker ] || timestamp=
  for role in controller machine gateway; do
    "$tool" build -q ${timestamp:+"$timestamp"} --target $role -t "cvlan-$role:$2" -f "$1/Containerfile" "$1"
  done
}
