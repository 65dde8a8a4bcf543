//! Errors of the views.

use cvlan_core::id::Seq;

/// Why a view could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// SQLite returned an error.
    #[error("view: {0}")]
    Sql(#[from] rusqlite::Error),
    /// PostgreSQL returned an error or did not respond.
    #[error("PostgreSQL: {0}")]
    Postgres(String),
    /// The PostgreSQL URL is invalid. The URL is not included, because it may contain a password.
    #[error(
        "invalid URL for the PostgreSQL view: {0}; expected \
         postgres://USER:PASSWORD@HOST:PORT/DATABASE"
    )]
    Url(String),
    #[error("another cluster member is writing the view")]
    Standby,
    /// The view is ahead of this member.
    #[error(
        "the view is at event {view_seq}, but this member is at {local_seq}; a more up-to-date member is \
         writing it"
    )]
    Ahead { view_seq: Seq, local_seq: Seq },
    /// The view belongs to a different log, and this member is not the leader.
    #[error("the view belongs to a different epoch; the leader will replace it")]
    Foreign,
    /// A column holds a value that is invalid for its type.
    #[error("a column of the view holds {0}")]
    Column(&'static str),
    /// The file could not be replaced.
    #[error("view file: {0}")]
    File(#[from] std::io::Error),
    /// All read connections were in use for too long, or the view is being rebuilt.
    #[error("the view is busy or being rebuilt; try again")]
    Busy,
    /// The view changed under its writer, so two processes are writing it.
    #[error("the view was changed by another writer")]
    Fenced,
    /// Events are missing before the supplied ones.
    #[error("the view expected event {needed}, but received {given}")]
    Gap {
        /// The event after the view's checkpoint.
        needed: Seq,
        /// The first supplied event.
        given: Seq,
    },
    /// The log did not return the events that the view needs.
    #[error("reading the log: {0}")]
    Log(String),
    /// The cursor was not issued by this list.
    #[error("invalid cursor for this list; omit it to start from the beginning")]
    Cursor,
    /// The sort key is unknown.
    #[error(
        "this list cannot be sorted by {sort:?}; use one of {known}, prefixed with - for \
         descending order"
    )]
    Sort {
        sort: String,
        /// The valid sort keys.
        known: String,
    },
    /// The filter or its value is not valid for this list.
    #[error("this list cannot be filtered by {filter} = {value:?}")]
    Filter { filter: &'static str, value: String },
    /// The search text is too long.
    #[error("the search text is longer than {0} bytes")]
    Search(usize),
}

impl Error {
    /// Returns the stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Sql(_) | Self::File(_) | Self::Postgres(_) | Self::Column(_) => "view_failed",
            Self::Url(_) => "view_url_invalid",
            Self::Standby => "view_standby",
            Self::Ahead { .. } => "view_ahead",
            Self::Foreign => "view_foreign",
            Self::Busy => "view_busy",
            Self::Fenced => "view_fenced",
            Self::Gap { .. } => "view_gap",
            Self::Log(_) => "view_behind",
            Self::Cursor => "cursor_invalid",
            Self::Sort { .. } => "sort_invalid",
            Self::Filter { .. } => "filter_invalid",
            Self::Search(_) => "search_too_long",
        }
    }

    /// Returns true if the caller's request is at fault rather than the view.
    pub fn is_caller_error(&self) -> bool {
        match self {
            Self::Cursor | Self::Sort { .. } | Self::Filter { .. } | Self::Search(_) => true,
            Self::Sql(_)
            | Self::File(_)
            | Self::Busy
            | Self::Fenced
            | Self::Gap { .. }
            | Self::Log(_) => false,
            Self::Postgres(_) | Self::Url(_) | Self::Column(_) => false,
            Self::Standby | Self::Ahead { .. } | Self::Foreign => false,
        }
    }

    /// Returns true if the file is corrupt and must be discarded and rebuilt.
    pub(crate) fn is_corruption(&self) -> bool {
        use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase};
        match self {
            Self::Sql(e) => matches!(e.sqlite_error_code(), Some(DatabaseCorrupt | NotADatabase)),
            Self::File(_) | Self::Busy | Self::Fenced | Self::Gap { .. } | Self::Log(_) => false,
            Self::Postgres(_) | Self::Url(_) | Self::Column(_) => false,
            Self::Standby | Self::Ahead { .. } | Self::Foreign => false,
            Self::Cursor | Self::Sort { .. } | Self::Filter { .. } | Self::Search(_) => false,
        }
    }
}
