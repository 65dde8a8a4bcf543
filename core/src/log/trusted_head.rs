//! Checks a log against a trusted tree head that was saved earlier.

use super::merkle::Hash;
use super::note::{Note, NoteError, TreeHead};

/// How a log is inconsistent with a trusted tree head.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrustedHeadError {
    /// The log is shorter than the tree head.
    #[error("your note covers {held} events, but the log has only {here}: the log was truncated")]
    Cut {
        /// Number of events that the note covers.
        held: u64,
        /// Number of events in the log.
        here: u64,
    },
    /// The log has different events.
    #[error(
        "history was rewritten: the log is inconsistent with the {size} events of your note"
    )]
    Rewritten {
        /// Number of events that the note covers.
        size: u64,
    },
    /// The note does not match and belongs to another log.
    #[error(
        "your note belongs to the log {held}, but this one is {here}; use a note from this cluster"
    )]
    Foreign {
        /// Origin of the note.
        held: String,
        /// Origin of the log.
        here: String,
    },
}

impl TrustedHeadError {
    /// Builds the error for a note whose origin differs from the log's.
    pub fn foreign(held: &TreeHead, here: &str) -> Self {
        Self::Foreign { held: held.origin.clone(), here: here.to_owned() }
    }

    /// Returns `Foreign` instead if the note's origin differs from the log's.
    pub fn explained(self, held: &TreeHead, here: &str) -> Self {
        if held.origin == here { self } else { Self::foreign(held, here) }
    }

    /// Stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Cut { .. } | Self::Rewritten { .. } => "log_differs",
            Self::Foreign { .. } => "note_of_other_log",
        }
    }
}

/// Parses a note's tree head. Signatures are not verified, because the caller already trusts the
/// note.
pub fn held_read(bytes: &[u8]) -> Result<TreeHead, NoteError> {
    TreeHead::parse(Note::parse(bytes)?.text())
}

/// Checks that the log has at least as many events as the tree head.
pub fn reaches(held: &TreeHead, here: u64) -> Result<(), TrustedHeadError> {
    if held.size > here { Err(TrustedHeadError::Cut { held: held.size, here }) } else { Ok(()) }
}

/// Checks that the log's root at the note's size matches the note. An empty tree always matches.
pub fn same(held: &TreeHead, root: &Hash) -> Result<(), TrustedHeadError> {
    let size = held.size;
    if size > 0 && held.root != *root { Err(TrustedHeadError::Rewritten { size }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Epoch;
    use crate::log::export::{origin, signer};
    use ed25519_dalek::SigningKey;

    #[test]
    fn a_cut_end_and_another_history_are_told_apart() {
        let head = TreeHead { origin: origin(Epoch([3; 16])), size: 9, root: [7; 32] };
        let mut note = Note::new(head.text());
        note.sign(&signer(Epoch([3; 16]), 1), &SigningKey::from_bytes(&[1; 32]));
        assert_eq!(held_read(note.to_string().as_bytes()), Ok(head.clone()));
        assert!(held_read(b"no note").is_err());
        assert_eq!((reaches(&head, 9), reaches(&head, 10)), (Ok(()), Ok(())));
        assert_eq!(reaches(&head, 8), Err(TrustedHeadError::Cut { held: 9, here: 8 }));
        assert_eq!(
            (same(&head, &[7; 32]), same(&head, &[8; 32])),
            (Ok(()), Err(TrustedHeadError::Rewritten { size: 9 }))
        );
        assert_eq!(same(&TreeHead { size: 0, ..head.clone() }, &[8; 32]), Ok(()));
        let rewritten = TrustedHeadError::Rewritten { size: 9 };
        assert_eq!(rewritten.code(), "log_differs");
        let here = origin(Epoch([3; 16]));
        assert_eq!(rewritten.clone().explained(&head, &here), rewritten);
        assert_eq!(rewritten.explained(&head, "cvlan/other").code(), "note_of_other_log");
    }
}
