//! The SQLite backend of the projections. Each change is written in one transaction.

use crate::error::Error;
use crate::fold;
use crate::meta;
use crate::nouns::{self, TABLES};
use crate::sql::{Sql, SqlReader};
use crate::sqlite_rows::write_rows;
use crate::table::{Dialect, Reader, Value, int};
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, Epoch, Seq};
use cvlan_proto::v1::Event;
use rusqlite::types::{ToSql, ToSqlOutput, ValueRef};
use rusqlite::{Connection, params, params_from_iter};

/// The schema version.
pub(crate) fn schema_version() -> i64 {
    meta::version(&nouns::create(Dialect::Sqlite))
}

/// Creates the tables, at checkpoint 0 with no epoch.
pub(crate) fn create(db: &mut Connection) -> Result<(), Error> {
    let tx = db.transaction()?;
    for ddl in nouns::create(Dialect::Sqlite) {
        tx.execute_batch(&ddl)?;
    }
    tx.execute(meta::CREATE, params![schema_version(), Epoch::default().0])?;
    Ok(tx.commit()?)
}

/// Folds the events that follow `previous`; `state` is at or after the last of them.
pub(crate) fn fold(
    db: &mut Connection,
    previous: Checkpoint,
    state: &State,
    events: &[&Event],
) -> Result<Checkpoint, Error> {
    let tx = db.transaction()?;
    let to = write_rows(&tx, |rows| fold::fold(rows, previous, state, events))?;
    let (_, audit_from) = meta::read(&*tx)?;
    move_checkpoint(&tx, previous, to, audit_from)?;
    tx.commit()?;
    Ok(to)
}

/// Rewrites all tables. The audit table starts after `to`.
pub(crate) fn rebuild(
    db: &mut Connection,
    previous: Checkpoint,
    state: &State,
    to: Checkpoint,
) -> Result<(), Error> {
    let tx = db.transaction()?;
    for table in TABLES {
        tx.execute(&format!("DELETE FROM {}", table.name), [])?;
    }
    write_rows(&tx, |rows| nouns::all(rows, state))?;
    move_checkpoint(&tx, previous, to, Seq(to.seq.0 + 1))?;
    Ok(tx.commit()?)
}

/// Adds the events that directly precede the first one in the audit table. Returns the new first
/// one.
pub(crate) fn backfill(
    db: &mut Connection,
    previous: Checkpoint,
    events: &[Event],
) -> Result<Seq, Error> {
    let tx = db.transaction()?;
    let (_, from) = meta::read(&*tx)?;
    let from = write_rows(&tx, |rows| fold::backfill(rows, from, events))?;
    move_checkpoint(&tx, previous, previous, from)?;
    tx.commit()?;
    Ok(from)
}

/// Moves the checkpoint, unless another writer has moved it.
fn move_checkpoint(
    db: &Connection,
    previous: Checkpoint,
    to: Checkpoint,
    audit_from: Seq,
) -> Result<(), Error> {
    let args = params![
        to.epoch.0,
        int(to.seq.0),
        int(audit_from.0),
        previous.epoch.0,
        int(previous.seq.0)
    ];
    match db.prepare_cached(meta::MOVE)?.execute(args)? {
        1 => Ok(()),
        _ => Err(Error::Fenced),
    }
}

impl SqlReader for Connection {
    fn for_each_row(
        &self,
        sql: &Sql,
        on_row: &mut dyn FnMut(&mut Reader<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut statement = self.prepare_cached(&sql.text)?;
        let columns = statement.column_count();
        let mut rows = statement.query(params_from_iter(&sql.args))?;
        while let Some(row) = rows.next()? {
            let mut values = (0..columns).map(|i| Ok::<_, Error>(value(row.get_ref(i)?)));
            if !on_row(&mut Reader::new(&mut values))? {
                return Ok(());
            }
        }
        Ok(())
    }
}

fn value(of: ValueRef<'_>) -> Value {
    match of {
        // The schema has no floating-point columns.
        ValueRef::Null | ValueRef::Real(_) => Value::Null,
        ValueRef::Integer(n) => Value::Int(n),
        ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
        ValueRef::Blob(bytes) => Value::Bytes(bytes.to_vec()),
    }
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Self::Null => ValueRef::Null,
            Self::Int(n) => ValueRef::Integer(*n),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Bytes(bytes) => ValueRef::Blob(bytes),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, statements};

    #[test]
    fn two_writers_cannot_both_move_the_checkpoint() {
        let world = World::new(1, 60);
        let dir = tempfile::tempdir().unwrap();
        let mut db = Connection::open(dir.path().join("views.db")).unwrap();
        create(&mut db).unwrap();
        let start = Checkpoint::default();
        fold(&mut db, start, &world.state, &[&world.events[0]]).unwrap();
        assert_eq!(
            fold(&mut db, start, &world.state, &[&world.events[0]]).unwrap_err().code(),
            "view_fenced"
        );
    }

    #[test]
    fn every_statement_prepares_with_ascending_arguments() {
        let mut db = Connection::open_in_memory().unwrap();
        create(&mut db).unwrap();
        statements().iter().for_each(|sql| crate::list::tests::prepares(&db, sql));
    }
}
