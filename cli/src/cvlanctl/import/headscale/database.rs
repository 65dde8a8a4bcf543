//! Reads Headscale's SQLite database in one read-only transaction, which includes its write-ahead log.
//!
//! Every column is read as text, and NULL as the empty string. A copy of a PostgreSQL database from CSV therefore reads the same.

use rusqlite::{Connection, ErrorCode, OpenFlags};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::path::Path;

/// Maximum number of rows in one table.
const ROWS_MAX: usize = 1_000_000;
/// From this migration of Headscale 0.28 on, `nodes.tags` has all tags. Earlier, a tagged node could appear as its user's.
const OLDEST_MIGRATION: &str = "202601121700";
/// The last migration of Headscale 0.29.3.
const NEWEST_MIGRATION: &str = "202607241200";
const NOT_DELETED: &str = "WHERE coalesce(deleted_at, '') = ''";

#[derive(Deserialize)]
pub struct User {
    pub id: String,
    pub name: String,
    pub email: String,
    pub provider_identifier: String,
}

#[derive(Deserialize)]
pub struct Node {
    pub id: String,
    pub given_name: String,
    pub machine_key: String,
    pub node_key: String,
    pub ipv4: String,
    pub ipv6: String,
    pub user_id: String,
    pub auth_key_id: String,
    pub expiry: String,
    /// This field and the next two are JSON.
    pub tags: String,
    pub approved_routes: String,
    pub host_info: String,
}

#[derive(Deserialize)]
pub struct AuthKey {
    pub id: String,
    ephemeral: String,
}

impl AuthKey {
    pub fn is_ephemeral(&self) -> bool {
        matches!(&*self.ephemeral, "1" | "t" | "true")
    }
}

#[derive(Deserialize)]
struct Id {
    id: String,
}

#[derive(Deserialize)]
struct Policy {
    data: String,
}

/// Rows are in the order of their ids.
pub struct Database {
    pub users: Vec<User>,
    pub nodes: Vec<Node>,
    pub auth_keys: Vec<AuthKey>,
    pub api_key_count: usize,
    /// The newest stored policy. Headscale uses it only with `policy.mode: database`.
    pub policy: Option<String>,
    /// A later version of Headscale has migrated it.
    pub is_newer: bool,
}

fn explain(error: rusqlite::Error) -> String {
    let copy = "stop Headscale, and copy the file with its -wal file to a writable directory";
    match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => "this is not an SQLite database".to_owned(),
        Some(ErrorCode::DatabaseCorrupt) => {
            format!("the database is damaged or incomplete; {copy}")
        }
        Some(ErrorCode::Unknown) | None => {
            let text = error.to_string();
            let cause = text.split(" in SELECT").next().unwrap_or_default();
            format!("this is not a Headscale database, or its -wal file is missing: {cause}")
        }
        Some(_) => format!("{error}; {copy}"),
    }
}

fn select<T: DeserializeOwned>(
    connection: &Connection,
    columns: &str,
    table: &str,
    condition: &str,
) -> Result<Vec<T>, String> {
    let columns: Vec<&str> = columns.split_whitespace().collect();
    let texts: Vec<String> =
        columns.iter().map(|name| format!("coalesce(CAST({name} AS TEXT), '')")).collect();
    let query = format!(
        "SELECT {} FROM {table} {condition} ORDER BY CAST(id AS INTEGER) LIMIT {ROWS_MAX} + 1",
        texts.join(", ")
    );

    let mut statement = connection.prepare(&query).map_err(explain)?;
    let rows = statement.query_map([], |row| {
        let field = |(index, name): (usize, &&str)| {
            Ok(((*name).to_owned(), Value::String(row.get(index)?)))
        };
        columns.iter().enumerate().map(field).collect::<rusqlite::Result<Map<_, _>>>()
    });
    let parse = |row: rusqlite::Result<Map<_, _>>| {
        serde_json::from_value(Value::Object(row.map_err(explain)?))
            .map_err(|error| error.to_string())
    };
    let rows: Vec<T> = rows.map_err(explain)?.map(parse).collect::<Result<_, _>>()?;
    if rows.len() > ROWS_MAX {
        return Err(format!("table {table} has more than {ROWS_MAX} rows; delete unused ones"));
    }
    Ok(rows)
}

impl Database {
    pub fn read(path: &Path) -> Result<Self, String> {
        if !path.is_file() {
            return Err("this is not a regular file".to_owned());
        }
        let connection = &Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)
            .map_err(explain)?;
        connection.execute_batch("BEGIN").map_err(explain)?;

        let migrations: Vec<Id> = select(connection, "id", "migrations", "")?;
        let newest = migrations.last().and_then(|it| it.id.split('-').next()).unwrap_or_default();
        if newest < OLDEST_MIGRATION {
            return Err(
                "this database is from before Headscale 0.28; upgrade Headscale, and start it once"
                    .to_owned(),
            );
        }

        let node_columns = "id given_name machine_key node_key ipv4 ipv6 user_id auth_key_id expiry tags approved_routes host_info";
        let mut policies: Vec<Policy> = select(connection, "data", "policies", NOT_DELETED)?;
        Ok(Self {
            users: select(connection, "id name email provider_identifier", "users", NOT_DELETED)?,
            nodes: select(connection, node_columns, "nodes", NOT_DELETED)?,
            auth_keys: select(connection, "id ephemeral", "pre_auth_keys", "")?,
            api_key_count: select::<Id>(connection, "id", "api_keys", "")?.len(),
            policy: policies.pop().map(|policy| policy.data),
            is_newer: newest > NEWEST_MIGRATION,
        })
    }
}
