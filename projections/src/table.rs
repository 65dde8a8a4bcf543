//! Table definitions, the SQL that is generated from them, and conversions between rows and
//! messages.
//!
//! IDs are 16 bytes (SQLite BLOB, PostgreSQL uuid), times are integer milliseconds since 1970
//! (UTC), and lists are JSON arrays. Arguments are `$1…$n` in ascending order of first appearance,
//! because SQLite numbers them by position and PostgreSQL by their digits.

use crate::error::Error;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::rules::timestamp;
use cvlan_proto::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::sync::OnceLock;
use uuid::Uuid;

/// Number of rows that SQLite writes with one statement.
pub(crate) const BATCH_ROWS: usize = 32;

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnType {
    /// A 16-byte ID.
    Id,
    /// A nullable ID.
    IdOrNull,
    Bytes,
    /// UTF-8, compared byte by byte.
    Text,
    /// A 64-bit integer.
    Int,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Sqlite,
    Postgres,
}

impl ColumnType {
    fn sql(self, dialect: Dialect) -> &'static str {
        match (self, dialect) {
            (Self::Id | Self::Bytes, Dialect::Sqlite) => "BLOB NOT NULL",
            (Self::IdOrNull, Dialect::Sqlite) => "BLOB",
            (Self::Text, Dialect::Sqlite) => "TEXT NOT NULL",
            (Self::Int, Dialect::Sqlite) => "INTEGER NOT NULL",
            (Self::Id, Dialect::Postgres) => "uuid NOT NULL",
            (Self::IdOrNull, Dialect::Postgres) => "uuid",
            (Self::Bytes, Dialect::Postgres) => "bytea NOT NULL",
            // Sorts and compares like SQLite, so that a cursor from one database works in the
            // other.
            (Self::Text, Dialect::Postgres) => "text COLLATE \"C\" NOT NULL",
            (Self::Int, Dialect::Postgres) => "bigint NOT NULL",
        }
    }
}

/// A noun's table.
pub(crate) struct Table {
    pub(crate) name: &'static str,
    /// The first is the key. Lists pass them in this order to the noun's `read`, except for the
    /// last one, `search`.
    pub(crate) columns: &'static [(&'static str, ColumnType)],
    /// Name and columns of each index.
    pub(crate) indexes: &'static [(&'static str, &'static str)],
    /// Rows are insert-only: a second one with the same key is ignored.
    pub(crate) insert_only: bool,
    /// The column that holds a row's tenant.
    pub(crate) tenant_column: &'static str,
    /// The sort keys of lists, each as API name and column name. The first is the default.
    pub(crate) sorts: &'static [(&'static str, &'static str)],
    /// True if rows can be filtered by their CVLAN.
    pub(crate) by_cvlan: bool,
    /// The SQL condition for a status. `{now}` stands for the time of evaluation.
    pub(crate) status: fn(&str) -> Option<&'static str>,
    /// The cache of [`Table::sql`].
    pub(crate) statements: OnceLock<RowStatements>,
}

/// The SQL statements for writing rows.
pub(crate) struct RowStatements {
    /// Takes one argument per column.
    pub(crate) upsert: String,
    /// The same for [`BATCH_ROWS`] rows, in SQLite only.
    pub(crate) upsert_batch: String,
    /// Takes the row's key.
    pub(crate) delete: String,
    /// Deletes all rows of one tenant.
    pub(crate) sweep: String,
}

impl Table {
    /// The primary key column.
    pub(crate) fn key(&self) -> &'static str {
        self.columns.first().map_or("", |(name, _)| name)
    }

    /// All columns, separated by commas.
    pub(crate) fn column_list(&self) -> String {
        self.columns.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
    }

    /// The columns that a list reads.
    pub(crate) fn listed(&self) -> String {
        let listed = self.columns.iter().map(|(name, _)| *name).filter(|name| *name != "search");
        listed.collect::<Vec<_>>().join(", ")
    }

    /// The non-key columns.
    pub(crate) fn non_key_columns(&self) -> impl Iterator<Item = &'static str> {
        self.columns.iter().skip(1).map(|(name, _)| *name)
    }

    /// The `CREATE TABLE` statement, without indexes.
    pub(crate) fn create(&self, dialect: Dialect) -> String {
        let columns = self.columns.iter().enumerate().map(|(i, (name, kind))| {
            let key = if i == 0 { " PRIMARY KEY" } else { "" };
            format!("  {name} {}{key}", kind.sql(dialect))
        });
        let columns = columns.collect::<Vec<_>>().join(",\n");
        // A non-integer key would need a second B-tree in addition to the rowid's.
        let end = match (dialect, self.columns.first()) {
            (Dialect::Sqlite, Some((_, ColumnType::Id))) => " WITHOUT ROWID",
            _ => "",
        };
        format!("CREATE TABLE {} (\n{columns}\n){end}", self.name)
    }

    /// The `CREATE INDEX` statements.
    pub(crate) fn create_indexes(&self) -> impl Iterator<Item = String> {
        let name = self.name;
        self.indexes.iter().map(move |(index, on)| format!("CREATE INDEX {index} ON {name} {on}"))
    }

    /// The `ON CONFLICT` clause of `INSERT`.
    pub(crate) fn conflict(&self) -> String {
        if self.insert_only {
            return format!("ON CONFLICT ({}) DO NOTHING", self.key());
        }
        let set = self
            .non_key_columns()
            .map(|c| format!("{c} = excluded.{c}"))
            .collect::<Vec<_>>()
            .join(", ");
        format!("ON CONFLICT ({}) DO UPDATE SET {set}", self.key())
    }

    /// The statements for writing rows.
    pub(crate) fn sql(&self) -> &RowStatements {
        self.statements.get_or_init(|| {
            let (name, key) = (self.name, self.key());
            let values =
                (1..=self.columns.len()).map(|i| format!("${i}")).collect::<Vec<_>>().join(", ");
            let row = vec!["?"; self.columns.len()].join(", ");
            let upsert = |values: String| {
                format!(
                    "INSERT INTO {name} ({}) VALUES ({values}) {}",
                    self.column_list(),
                    self.conflict()
                )
            };

            RowStatements {
                upsert: upsert(values),
                upsert_batch: upsert(vec![row; BATCH_ROWS].join("), (")),
                delete: format!("DELETE FROM {name} WHERE {key} = $1"),
                sweep: format!("DELETE FROM {name} WHERE {} = $1", self.tenant_column),
            }
        })
    }
}

/// One value of a row to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cell<'a> {
    Null,
    Id(Uuid),
    Bytes(&'a [u8]),
    Text(Cow<'a, str>),
    Int(i64),
}

impl<'a> From<&'a str> for Cell<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }
}

impl From<String> for Cell<'_> {
    fn from(text: String) -> Self {
        Self::Text(Cow::Owned(text))
    }
}

impl From<u64> for Cell<'_> {
    fn from(n: u64) -> Self {
        Self::Int(int(n))
    }
}

impl From<usize> for Cell<'_> {
    fn from(n: usize) -> Self {
        Self::Int(int(n as u64))
    }
}

impl From<Uuid> for Cell<'_> {
    fn from(id: Uuid) -> Self {
        Self::Id(id)
    }
}

impl From<Option<Uuid>> for Cell<'_> {
    fn from(id: Option<Uuid>) -> Self {
        id.map_or(Self::Null, Self::Id)
    }
}

/// A transaction of a database that the projections write.
pub(crate) trait Tables {
    /// Writes a row; `row` has the table's columns.
    fn put(&mut self, table: &'static Table, row: &[Cell<'_>]) -> Result<(), Error>;
    /// Deletes the row with this key, if it exists.
    fn delete(&mut self, table: &'static Table, id: Uuid) -> Result<(), Error>;
    /// Deletes all rows of this tenant.
    fn sweep(&mut self, table: &'static Table, tenant: Uuid) -> Result<(), Error>;
}

/// One value of a row that was read, or an argument of a list. Values sort as in SQLite.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Null,
    Int(i64),
    Text(String),
    /// Also used for IDs.
    Bytes(Vec<u8>),
}

/// For tables without a status.
pub(crate) fn no_status(_: &str) -> Option<&'static str> {
    None
}

/// Builds the `search` column from the texts by which users identify a row.
pub(crate) fn search<const N: usize>(texts: [&str; N]) -> String {
    texts.join("\n").to_lowercase()
}

/// Converts to SQL's signed integer. It saturates at a value that no log reaches.
pub(crate) fn int(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// A list as a JSON array.
pub(crate) fn json<T: Serialize>(list: &[T]) -> String {
    // Strings and CVLAN's messages always serialize.
    serde_json::to_string(list).unwrap_or_else(|_| "[]".to_owned())
}

/// Reads a row's columns in order.
pub(crate) struct Reader<'r> {
    row: &'r mut dyn Iterator<Item = Result<Value, Error>>,
}

impl<'r> Reader<'r> {
    pub(crate) fn new(row: &'r mut dyn Iterator<Item = Result<Value, Error>>) -> Self {
        Self { row }
    }

    /// The next column, of any type.
    pub(crate) fn value(&mut self) -> Result<Value, Error> {
        self.row.next().unwrap_or(Ok(Value::Null))
    }

    /// The next column as `N` bytes; `None` for NULL.
    fn bytes<const N: usize>(&mut self) -> Result<Option<[u8; N]>, Error> {
        match self.value()? {
            Value::Null => Ok(None),
            Value::Bytes(bytes) => {
                bytes.try_into().map(Some).map_err(|_| Error::Column("bytes of another length"))
            }
            Value::Int(_) | Value::Text(_) => Err(Error::Column("no bytes")),
        }
    }

    pub(crate) fn epoch(&mut self) -> Result<[u8; 16], Error> {
        Ok(self.bytes()?.unwrap_or_default())
    }

    pub(crate) fn id(&mut self) -> Result<String, Error> {
        self.bytes()?.map(|id| Uuid::from_bytes(id).to_string()).ok_or(Error::Column("no id"))
    }

    /// NULL and nil read as empty.
    pub(crate) fn id_or_empty(&mut self) -> Result<String, Error> {
        let id = self.bytes()?.map(Uuid::from_bytes);
        Ok(id.filter(|id| !id.is_nil()).map(|id| id.to_string()).unwrap_or_default())
    }

    pub(crate) fn text(&mut self) -> Result<String, Error> {
        match self.value()? {
            Value::Text(text) => Ok(text),
            Value::Null | Value::Int(_) | Value::Bytes(_) => Err(Error::Column("no text")),
        }
    }

    pub(crate) fn key(&mut self) -> Result<String, Error> {
        Ok(BASE64.encode(self.bytes::<32>()?.ok_or(Error::Column("no key"))?))
    }

    pub(crate) fn number(&mut self) -> Result<u64, Error> {
        match self.value()? {
            Value::Int(n) => Ok(u64::try_from(n).unwrap_or_default()),
            Value::Null | Value::Text(_) | Value::Bytes(_) => Err(Error::Column("no number")),
        }
    }

    pub(crate) fn count(&mut self) -> Result<u32, Error> {
        u32::try_from(self.number()?).map_err(|_| Error::Column("too large a number"))
    }

    pub(crate) fn time(&mut self) -> Result<Option<Timestamp>, Error> {
        Ok(Some(timestamp(self.number()?)))
    }

    /// A JSON array.
    pub(crate) fn list<T: DeserializeOwned>(&mut self) -> Result<Vec<T>, Error> {
        serde_json::from_str(&self.text()?).map_err(|_| Error::Column("no JSON array"))
    }
}
