//! Turns the store's running totals into closed increments, whose plain sum is right. Each sink has its own [`Ledger`].
//!
//! ```text
//!  Store::changes ─► minus what this record had (seen) ─► minus what other vantages reported (balances) ─► outbox
//! ```
//! Increments depend on the order in which reports arrive. Two ledgers therefore divide the same traffic into different
//! lines. Start reading at `ledger.rs`.

mod balance;
mod growth;
mod ledger;
mod stored;
#[cfg(test)]
mod tests;

pub use growth::{Increment, IncrementBody};
pub use ledger::{Ledger, LinePage};
