#!/usr/bin/env bash
# Regenerates projections/.sqlx, against which sqlx's macros check the PostgreSQL queries without a database.
# The macros write the files while the crate compiles against a scratch server. PG_BIN names the server's programs.
set -euo pipefail
cd "$(dirname "$0")/.."
deploy/tools.sh postgres
bin=${PG_BIN:-$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -1)}
[ -x "$bin/initdb" ] || bin=$(dirname "$(command -v initdb)")

# The server has no TCP port, only a socket in this directory.
work=$(mktemp -d)
export PGPORT=5432
# PostgreSQL refuses to run as root.
user=()
if [ "$(id -u)" = 0 ]; then
  user=(setpriv --reuid=65534 --regid=65534 --clear-groups --)
  chown 65534:65534 "$work"
fi
pg() { (cd / && "${user[@]}" "$bin/$1" -D "$work/data" "${@:2}" >/dev/null); }
trap 'pg pg_ctl -m immediate stop 2>/dev/null || true; rm -rf "$work"' EXIT
pg initdb -U postgres --auth=trust --no-sync -E UTF8 --locale=C
pg pg_ctl -w -l "$work/log" -o "-k $work -c listen_addresses=" start

# The crate defines the schema, and cannot compile before this script ends. So the tables that fixed queries use are
# repeated here. The test `stored_queries_match_the_schema` fails if they differ from the real ones.
"$bin/psql" -qX -v ON_ERROR_STOP=1 -h "$work" -U postgres postgres <<'SQL'
CREATE SCHEMA cvlan;
CREATE TABLE cvlan.meta (one bigint NOT NULL, schema bigint NOT NULL, epoch bytea NOT NULL, seq bigint NOT NULL, audit_from bigint NOT NULL);
SQL

mkdir "$work/queries"
# Cargo does not know that the macros read these variables.
touch projections/src/lib.rs
SQLX_OFFLINE=false SQLX_OFFLINE_DIR=$work/queries DATABASE_URL="postgres://postgres@localhost:5432/postgres?host=$work" \
  "${CARGO:-cargo}" test -q -p cvlan-projections --lib --no-run
rm -rf projections/.sqlx
mkdir projections/.sqlx
cp "$work"/queries/query-*.json projections/.sqlx
