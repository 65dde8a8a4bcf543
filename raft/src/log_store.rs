//! The storage backends for a data directory's log.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The log's storage backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogStore {
    /// The built-in write-ahead log, with preallocated segment files.
    #[default]
    Wal,
    /// A sled database.
    Sled,
}

impl fmt::Display for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Wal => "wal",
            Self::Sled => "sled",
        })
    }
}

impl FromStr for LogStore {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "wal" => Ok(Self::Wal),
            "sled" => Ok(Self::Sled),
            _ => Err("must be wal or sled"),
        }
    }
}
