//! The externally verifiable formats of the log: frames, entries, and the Merkle tree over events.
//!
//! ```text
//! frame  = u32 LE length │ u32 LE CRC32C │ u8 format │ Entry (protobuf)       length counts format + Entry
//! Entry  = {format, epoch, first_seq, prev_root, events…}                     CRC covers format + Entry
//! leaf   = SHA-256(0x00 ‖ event bytes)                                        RFC 9162 §2.1
//! ```
//! raft/ stores frames verbatim.

pub mod entry;
pub mod merkle;
pub mod proof;

pub use entry::{EntryError, EntryWriter, MAX_FRAME_BYTES, entry_decode};
pub use merkle::{CompactRange, Hash, leaf_hash};
