//! Decides what happens if a plan cannot tell whether it keeps a restriction, because an edit's earlier version is unknown.
//!
//! The plan fails, unless the edit precedes feature level 11. An upgrade must not stop a file on a suspicion, so such a plan
//! gets a note. It fails only if the caller asks for that.

use crate::rejection::Rejection;
use crate::settings::review::{restriction_conflict, truncate};
use cvlan_proto::v1::ChangeNote;

#[derive(Clone, Debug)]
pub struct Doubt {
    /// What may be wrong.
    pub(crate) finding: String,
    pub(crate) is_legacy: bool,
}

impl Doubt {
    pub fn into_notes(
        doubts: Vec<Self>,
        refuses_unchecked: bool,
    ) -> Result<Vec<ChangeNote>, Rejection> {
        let notes = doubts.into_iter().map(|it| it.into_note(refuses_unchecked));
        notes.collect::<Result<_, _>>().map(truncate)
    }

    fn into_note(self, refuses_unchecked: bool) -> Result<ChangeNote, Rejection> {
        let Self { finding, is_legacy } = self;
        if refuses_unchecked || !is_legacy {
            return Err(restriction_conflict(&finding));
        }
        Ok(ChangeNote {
            kind: "policy".to_owned(),
            id: "policy".to_owned(),
            name: "policy".to_owned(),
            field: String::new(),
            code: "restriction_unchecked".to_owned(),
            detail: finding,
        })
    }
}
