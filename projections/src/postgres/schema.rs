//! What is made once: the tables, who may read them, and of them only their tenant's rows.
//!
//! - `cvlan_reader` sees the rows of one tenant: the one that a login is bound to in
//!   `cvlan.access`, else the one that it names itself (`SET cvlan.tenant = '…'`: for programs that
//!   serve many and are trusted with it), else none.
//! - `cvlan_bi` sees all rows.
//!
//! Both may only read, and nobody can log in as them: logins of the operator's are made members.
//! What a binding says is the operator's: a new version of the tables leaves it alone.
//!
//! These rules do not hold for the owner of the tables, who writes them. `pg_dump` needs that: it
//! refuses tables of which it might not see all rows. Nor do they hold in a view, which reads as
//! its owner, unless it is made `WITH (security_invoker)`: [`open_views`] finds the others.

use super::session::{STATEMENT, Shell, WHOLE};
use crate::error::Error;
use crate::meta;
use crate::nouns::{self, TABLES};
use crate::table::{Dialect, Table};
use sqlx::{AssertSqlSafe, PgConnection};

pub(super) const ROLES: [&str; 2] = ["cvlan_reader", "cvlan_bi"];
const BASE: [&str; 5] = [
    "CREATE SCHEMA IF NOT EXISTS cvlan",
    "CREATE TABLE IF NOT EXISTS cvlan.access (login name NOT NULL PRIMARY KEY, tenant uuid NOT NULL)",
    // As its owner, so that who reads need not see the bindings; by full names, so that nobody can
    // put others before them.
    "CREATE OR REPLACE FUNCTION cvlan.tenant() RETURNS uuid LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog
     AS $$ SELECT COALESCE((SELECT a.tenant FROM cvlan.access a WHERE a.login = session_user),
                           NULLIF(current_setting('cvlan.tenant', true), '')::uuid) $$",
    "GRANT USAGE ON SCHEMA cvlan TO cvlan_reader, cvlan_bi",
    "GRANT EXECUTE ON FUNCTION cvlan.tenant() TO cvlan_reader, cvlan_bi",
];

/// All that makes the tables, after [`BASE`].
pub(super) fn statements() -> Vec<String> {
    let mut all = nouns::create(Dialect::Postgres);
    all.push("GRANT SELECT ON meta TO cvlan_reader, cvlan_bi".to_owned());
    all.extend(TABLES.iter().flat_map(|table| guard(table)));
    all
}

/// Who may see which rows of a table.
fn guard(table: &Table) -> [String; 4] {
    let (name, home) = (table.name, table.home);
    [
        format!("ALTER TABLE {name} ENABLE ROW LEVEL SECURITY"),
        // A sub-select is computed once a query, not once a row.
        format!(
            "CREATE POLICY one_tenant ON {name} FOR SELECT TO cvlan_reader USING ({home} = (SELECT cvlan.tenant()))"
        ),
        format!("CREATE POLICY all_tenants ON {name} FOR SELECT TO cvlan_bi USING (true)"),
        format!("GRANT SELECT ON {name} TO cvlan_reader, cvlan_bi"),
    ]
}

/// The tables' version.
pub(super) fn version() -> i64 {
    meta::version(&[BASE.map(str::to_owned).to_vec(), statements()].concat())
}

/// Makes everything anew, empty, at checkpoint 0 of no epoch; in the caller's transaction.
pub(super) fn create(conn: &mut PgConnection, shell: &Shell) -> Result<(), Error> {
    for role in ROLES {
        let exists = sqlx::query_scalar!(
            r#"SELECT EXISTS (SELECT 1 FROM pg_roles WHERE rolname = $1::text) AS "exists!""#,
            role
        );
        if !shell.run(WHOLE, exists.fetch_one(&mut *conn))? {
            let make = format!("CREATE ROLE {role} NOLOGIN");
            // Roles are the server's: a writer of another database may make them at the same time.
            let once = format!(
                "DO $$ BEGIN {make}; EXCEPTION WHEN duplicate_object OR unique_violation THEN NULL; END $$"
            );
            shell.run(WHOLE, sqlx::raw_sql(AssertSqlSafe(once)).execute(&mut *conn)).map_err(
                |e| {
                    Error::Postgres(format!(
                        "there is no role {role}; as one that may make roles, run: {make}; {e}"
                    ))
                },
            )?;
        }
    }
    for sql in BASE {
        shell.run(WHOLE, sqlx::raw_sql(sql).execute(&mut *conn))?;
    }
    // Our tables of any version. If other objects depend on one, PostgreSQL refuses and names them.
    let old = sqlx::query_scalar!(
        r#"SELECT format('DROP TABLE %I.%I', schemaname, tablename) AS "statement!"
           FROM pg_tables WHERE schemaname = 'cvlan' AND tablename <> 'access'"#
    );
    let old = shell.run(WHOLE, old.fetch_all(&mut *conn))?;
    for sql in old.into_iter().chain(statements()) {
        shell.run(WHOLE, sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut *conn))?;
    }
    let no_epoch = [0_u8; 16];
    let insert = sqlx::query!(
        "INSERT INTO cvlan.meta (one, schema, epoch, seq, audit_from) VALUES (1, $1, $2, 0, 1)",
        version(),
        no_epoch.as_slice()
    );
    shell.run(WHOLE, insert.execute(&mut *conn)).map(drop)
}

/// Views of all tenants' rows that a login of one tenant may read.
pub(super) fn open_views(conn: &mut PgConnection, shell: &Shell) -> Result<Vec<String>, Error> {
    let views = sqlx::query_scalar!(
        r#"SELECT DISTINCT v.oid::regclass::text AS "view!"
           FROM pg_class t JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass AND d.refobjid = t.oid
             JOIN pg_rewrite r ON d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid
             JOIN pg_class v ON v.oid = r.ev_class
             JOIN pg_roles l ON l.rolcanlogin AND has_table_privilege(l.oid, v.oid, 'SELECT')
           WHERE t.relnamespace = 'cvlan'::regnamespace AND t.relrowsecurity
             AND pg_has_role(l.oid, 'cvlan_reader', 'MEMBER') AND NOT pg_has_role(l.oid, 'cvlan_bi', 'MEMBER')
             AND NOT EXISTS (SELECT 1 FROM pg_options_to_table(v.reloptions)
                             WHERE option_name = 'security_invoker' AND option_value::boolean)
           ORDER BY 1"#
    );
    shell.run(STATEMENT, views.fetch_all(conn))
}
