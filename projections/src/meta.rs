//! The `meta` table: one row with the checkpoint up to which the view is complete. It fences
//! writers, because an update must name the previous checkpoint.

use crate::error::Error;
use crate::sql::{Sql, SqlReader};
use crate::table::{ColumnType, Table, int, no_status};
use cvlan_core::id::{Checkpoint, Epoch, Seq};
use std::sync::OnceLock;

pub(crate) static TABLE: Table = Table {
    name: "meta",
    columns: &[
        // The table has a single row.
        ("one", ColumnType::Int),
        ("schema", ColumnType::Int),
        ("epoch", ColumnType::Bytes),
        ("seq", ColumnType::Int),
        ("audit_from", ColumnType::Int),
    ],
    indexes: &[],
    insert_only: true,
    tenant_column: "one",
    sorts: &[("seq", "seq")],
    by_cvlan: false,
    status: no_status,
    statements: OnceLock::new(),
};

pub(crate) const READ: &str = "SELECT epoch, seq, audit_from FROM meta WHERE one = 1";
pub(crate) const SCHEMA: &str = "SELECT schema FROM meta WHERE one = 1";
pub(crate) const CREATE: &str =
    "INSERT INTO meta (one, schema, epoch, seq, audit_from) VALUES (1, $1, $2, 0, 1)";
pub(crate) const MOVE: &str =
    "UPDATE meta SET epoch = $1, seq = $2, audit_from = $3 WHERE epoch = $4 AND seq = $5";

/// Returns the schema version: FNV-1a over the statements' text, so that every change is detected.
pub(crate) fn version<'s>(statements: impl IntoIterator<Item = &'s String>) -> i64 {
    let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = statements.into_iter().flat_map(|sql| sql.bytes()).fold(0xcbf2_9ce4_8422_2325, fnv);
    int(hash >> 1)
}

/// Returns the checkpoint and the first event in the audit table.
pub(crate) fn read(db: &(impl SqlReader + ?Sized)) -> Result<(Checkpoint, Seq), Error> {
    let mut found = (Checkpoint::default(), Seq(1));
    db.for_each_row(&Sql { text: READ.to_owned(), args: Vec::new() }, &mut |row| {
        let epoch = Epoch(row.epoch()?);
        found = (Checkpoint { epoch, seq: Seq(row.number()?) }, Seq(row.number()?));
        Ok(false)
    })?;
    Ok(found)
}
