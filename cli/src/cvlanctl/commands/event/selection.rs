//! The query of the event list.

use crate::api::path::Query;
use cvlan_operations::{EventList, Operation};
use cvlan_proto::v1;

/// Selects events of the log.
#[derive(Clone, Default)]
pub struct Selection {
    pub from: Option<u64>,
    /// An RFC 3339 time, instead of `from`.
    pub since: Option<String>,
    pub to: Option<u64>,
    pub noun: Option<String>,
    pub id: Option<String>,
}

impl Selection {
    pub fn operation(&self) -> impl Operation<Request = (), Response = v1::EventList> {
        let [from, to] = [self.from, self.to].map(|seq| seq.map(|seq| seq.to_string()));
        EventList
            .query("from", from.as_deref())
            .query("since", self.since.as_deref())
            .query("to", to.as_deref())
            .query("noun", self.noun.as_deref())
            .query("id", self.id.as_deref())
    }

    /// A later page replaces the first page's start with its own.
    pub fn starting_at(self, seq: u64) -> Self {
        Self { from: Some(seq), since: None, ..self }
    }
}
