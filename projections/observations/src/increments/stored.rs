//! The stored forms of a ledger: keys are hashes, and values are lists of numbers.

use crate::record::Counters;
use crate::store::{Result, blob, collect_rows, message};
use prost::Message;
use rusqlite::Connection;
use sha2::{Digest as _, Sha256};

/// A stack: values are popped in the reverse order of their pushes. An empty stack gives zeros.
#[derive(Message)]
pub(super) struct Numbers {
    #[prost(uint64, repeated, tag = "1")]
    pub items: Vec<u64>,
}

impl Numbers {
    /// A missing row gives an empty stack.
    pub fn load(db: &Connection, sql: &str, params: impl rusqlite::Params) -> Result<Self> {
        let mut found: Vec<Self> = collect_rows(db, sql, params, |row| message(blob(row, 0)?))?;
        Ok(found.pop().unwrap_or_default())
    }

    pub fn push(&mut self, number: u64) {
        self.items.push(number);
    }

    pub fn pop(&mut self) -> u64 {
        self.items.pop().unwrap_or_default()
    }

    pub fn push_counters(&mut self, counters: Counters) {
        self.items.extend([
            counters.bytes_received,
            counters.packets_received,
            counters.bytes_sent,
            counters.packets_sent,
            counters.connections,
        ]);
    }

    pub fn pop_counters(&mut self) -> Counters {
        Counters {
            connections: self.pop(),
            packets_sent: self.pop(),
            bytes_sent: self.pop(),
            packets_received: self.pop(),
            bytes_received: self.pop(),
        }
    }
}

/// The first half of a SHA-256.
pub(super) fn hash(fields: &[&[u8]], numbers: &[u64]) -> u128 {
    let mut hasher = Sha256::new();
    for field in fields {
        hasher.update((field.len() as u64).to_be_bytes());
        hasher.update(field);
    }
    numbers.iter().for_each(|number| hasher.update(number.to_be_bytes()));
    u128::from_be_bytes(hasher.finalize().first_chunk().copied().unwrap_or_default())
}
