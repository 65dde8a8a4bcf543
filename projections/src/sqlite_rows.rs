//! Writes rows to SQLite. Consecutive rows of a table share a statement, which opens the table and its indexes once.

use crate::error::Error;
use crate::table::{BATCH_ROWS, Cell, Table, Tables};
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, params_from_iter};
use std::ops::Range;
use uuid::Uuid;

/// Runs `write`. On success, all of its changes have reached `db`, in order.
pub(crate) fn write_rows<T>(
    db: &Connection,
    write: impl FnOnce(&mut RowBuffer<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut rows = RowBuffer { db, table: None, cells: Vec::new(), bytes: Vec::new() };
    let result = write(&mut rows)?;
    rows.flush()?;
    Ok(result)
}

/// Up to [`BATCH_ROWS`] unwritten rows of one table.
pub(crate) struct RowBuffer<'db> {
    db: &'db Connection,
    /// `None` while the buffer is empty.
    table: Option<&'static Table>,
    cells: Vec<BufferedCell>,
    bytes: Vec<u8>,
}

/// The ranges refer to [`RowBuffer::bytes`].
enum BufferedCell {
    Null,
    Int(i64),
    Text(Range<usize>),
    Blob(Range<usize>),
}

impl RowBuffer<'_> {
    fn push_cell(&mut self, cell: &Cell<'_>) {
        let mut append = |bytes: &[u8]| {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(bytes);
            start..self.bytes.len()
        };

        self.cells.push(match cell {
            Cell::Null => BufferedCell::Null,
            Cell::Int(n) => BufferedCell::Int(*n),
            Cell::Text(text) => BufferedCell::Text(append(text.as_bytes())),
            Cell::Id(id) => BufferedCell::Blob(append(id.as_bytes())),
            Cell::Bytes(bytes) => BufferedCell::Blob(append(bytes)),
        });
    }

    fn argument(&self, cell: &BufferedCell) -> ToSqlOutput<'_> {
        let bytes = |range: &Range<usize>| self.bytes.get(range.clone()).unwrap_or_default();
        ToSqlOutput::Borrowed(match cell {
            BufferedCell::Null => ValueRef::Null,
            BufferedCell::Int(n) => ValueRef::Integer(*n),
            BufferedCell::Text(range) => ValueRef::Text(bytes(range)),
            BufferedCell::Blob(range) => ValueRef::Blob(bytes(range)),
        })
    }

    fn is_full(&self, table: &Table) -> bool {
        self.cells.len() == BATCH_ROWS * table.columns.len()
    }

    /// A partial batch is written row by row, so that a table needs only two prepared statements.
    fn flush(&mut self) -> Result<(), Error> {
        let Some(table) = self.table.take() else { return Ok(()) };
        let sql = if self.is_full(table) { &table.sql().upsert_batch } else { &table.sql().upsert };

        let mut statement = self.db.prepare_cached(sql)?;
        for cells in self.cells.chunks(statement.parameter_count()) {
            statement.execute(params_from_iter(cells.iter().map(|cell| self.argument(cell))))?;
        }

        self.cells.clear();
        self.bytes.clear();
        Ok(())
    }

    fn delete_rows(&mut self, sql: &str, id: Uuid) -> Result<(), Error> {
        self.flush()?;
        self.db.prepare_cached(sql)?.execute([id.as_bytes()])?;
        Ok(())
    }
}

impl Tables for RowBuffer<'_> {
    fn put(&mut self, table: &'static Table, row: &[Cell<'_>]) -> Result<(), Error> {
        if self.table.is_some_and(|current| current.name != table.name || self.is_full(current)) {
            self.flush()?;
        }

        self.table = Some(table);
        row.iter().for_each(|cell| self.push_cell(cell));
        Ok(())
    }

    fn delete(&mut self, table: &'static Table, id: Uuid) -> Result<(), Error> {
        self.delete_rows(&table.sql().delete, id)
    }

    fn sweep(&mut self, table: &'static Table, tenant: Uuid) -> Result<(), Error> {
        self.delete_rows(&table.sql().sweep, tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nouns::TABLES;
    use crate::table::{ColumnType, Dialect};

    fn id(n: usize) -> Uuid {
        Uuid::from_u128(n as u128)
    }

    /// A row whose cells all hold `value`, except for its key.
    fn row(table: &Table, key: usize, value: usize) -> Vec<Cell<'static>> {
        let values = std::iter::once(key).chain(std::iter::repeat(value));
        let cells = table.columns.iter().zip(values).map(|((_, kind), n)| match kind {
            ColumnType::Id => id(n).into(),
            ColumnType::IdOrNull => Cell::Null,
            ColumnType::Bytes => Cell::Bytes(&[]),
            ColumnType::Text => n.to_string().into(),
            ColumnType::Int => n.into(),
        });
        cells.collect()
    }

    /// Writes each key twice, and then sweeps the last row. Returns the table's content.
    fn fill(table: &'static Table, count: usize, is_batched: bool) -> Vec<String> {
        let db = Connection::open_in_memory().unwrap();
        db.execute_batch(&table.create(Dialect::Sqlite)).unwrap();
        write_rows(&db, |rows| {
            for n in 0..count {
                rows.put(table, &row(table, n / 2, n))?;
                if !is_batched {
                    rows.flush()?;
                }
            }
            rows.sweep(table, id(count - 1))
        })
        .unwrap();

        let mut select = db.prepare(&format!("SELECT * FROM {} ORDER BY 1", table.name)).unwrap();
        select.query_map([], |row| Ok(format!("{row:?}"))).unwrap().map(Result::unwrap).collect()
    }

    #[test]
    fn batches_give_the_same_table_as_single_rows() {
        for table in TABLES {
            for count in [BATCH_ROWS - 1, BATCH_ROWS, BATCH_ROWS + 1, 3 * BATCH_ROWS] {
                let batched = fill(table, count, true);
                assert!(batched.len() >= count / 2 - 1, "{}: {batched:?}", table.name);
                assert_eq!(batched, fill(table, count, false), "{count} rows of {}", table.name);
            }
        }
    }
}
