//! Detects or selects the log store of a data directory.

use super::{Disk, FileDisk, SLED, SledDisk};
use crate::error::OpenError;
use crate::log_store::LogStore;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

impl LogStore {
    /// The store that holds the log in a data directory; `None` if there is no log yet.
    pub fn detect(data: &Path) -> io::Result<Option<Self>> {
        if data.join(SLED).is_dir() {
            return Ok(Some(Self::Sled));
        }
        let names = match fs::read_dir(data.join("log")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            names => names?,
        };
        for name in names {
            if name?.path().extension().is_some_and(|extension| extension == "seg") {
                return Ok(Some(Self::Wal));
            }
        }
        Ok(None)
    }

    /// Opens a data directory with the store that holds its log. If there is no log yet,
    /// `requested` selects the store.
    pub fn open(requested: Option<Self>, data: &Path) -> Result<Arc<dyn Disk>, OpenError> {
        let found = Self::detect(data).map_err(OpenError::io("reading log/"))?;
        if let (Some(found), Some(requested)) = (found, requested)
            && found != requested
        {
            return Err(OpenError::OtherStore { found, requested });
        }
        Ok(match found.or(requested).unwrap_or_default() {
            Self::Wal => FileDisk::open(data)?,
            Self::Sled => SledDisk::open(data)?,
        })
    }
}
