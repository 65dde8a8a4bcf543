//! A database-independent SQL query.

use crate::error::Error;
use crate::table::{Reader, Value};

/// SQL text with its arguments, numbered in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sql {
    pub(crate) text: String,
    pub(crate) args: Vec<Value>,
}

impl Sql {
    pub(crate) fn push(&mut self, text: &str) {
        self.text.push_str(text);
    }

    pub(crate) fn arg(&mut self, value: Value) {
        self.args.push(value);
        self.text.push_str(&format!("${}", self.args.len()));
    }
}

/// A database to read from. The caller holds one transaction, so that all reads are consistent.
pub(crate) trait SqlReader {
    /// Calls `on_row` for each row, until it returns false.
    fn for_each_row(
        &self,
        sql: &Sql,
        on_row: &mut dyn FnMut(&mut Reader<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error>;
}
