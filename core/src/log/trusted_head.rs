//! Checks a log against a trusted tree head that was saved earlier.

use super::merkle::Hash;
use super::note::{Note, NoteError, TreeHead};

/// How a log is inconsistent with a trusted tree head.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrustedHeadError {
    /// The log is shorter than the tree head.
    #[error(
        "your signed note covers {trusted} events, but the log has only {actual}: the \
         log was truncated"
    )]
    Truncated {
        /// Number of events that the note covers.
        trusted: u64,
        /// Number of events in the log.
        actual: u64,
    },
    /// The log has different events.
    #[error(
        "history was rewritten: the log is inconsistent with the {size} events of your \
         signed note"
    )]
    Rewritten {
        /// Number of events that the note covers.
        size: u64,
    },
    /// The note does not match and belongs to another log.
    #[error(
        "your signed note belongs to the log {trusted}, but this one is {actual}; use a \
         note from this cluster"
    )]
    Foreign {
        /// Origin of the note.
        trusted: String,
        /// Origin of the log.
        actual: String,
    },
}

impl TrustedHeadError {
    /// Builds the error for a note whose origin differs from the log's.
    pub fn foreign(trusted: &TreeHead, actual: &str) -> Self {
        Self::Foreign { trusted: trusted.origin.clone(), actual: actual.to_owned() }
    }

    /// Returns `Foreign` instead if the note's origin differs from the log's.
    pub fn or_foreign(self, trusted: &TreeHead, actual: &str) -> Self {
        if trusted.origin == actual { self } else { Self::foreign(trusted, actual) }
    }

    /// Stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Truncated { .. } | Self::Rewritten { .. } => "log_differs",
            Self::Foreign { .. } => "note_of_other_log",
        }
    }
}

/// Parses a note's tree head. Signatures are not verified, because the caller already trusts the
/// note.
pub fn parse_trusted_head(bytes: &[u8]) -> Result<TreeHead, NoteError> {
    TreeHead::parse(Note::parse(bytes)?.text())
}

/// Checks that the log has at least as many events as the tree head.
pub fn check_size(trusted: &TreeHead, actual: u64) -> Result<(), TrustedHeadError> {
    if trusted.size > actual {
        Err(TrustedHeadError::Truncated { trusted: trusted.size, actual })
    } else {
        Ok(())
    }
}

/// Checks that the log's root at the note's size matches the note. An empty tree always matches.
pub fn check_root(trusted: &TreeHead, root: &Hash) -> Result<(), TrustedHeadError> {
    let size = trusted.size;
    if size > 0 && trusted.root != *root {
        Err(TrustedHeadError::Rewritten { size })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Epoch;
    use crate::log::export::{origin, signer};
    use ed25519_dalek::SigningKey;

    #[test]
    fn truncation_is_distinguished_from_rewritten_history() {
        let head = TreeHead { origin: origin(Epoch([3; 16])), size: 9, root: [7; 32] };
        let mut note = Note::new(head.text());
        note.sign(&signer(Epoch([3; 16]), 1), &SigningKey::from_bytes(&[1; 32]));
        assert_eq!(parse_trusted_head(note.to_string().as_bytes()), Ok(head.clone()));
        assert!(parse_trusted_head(b"no note").is_err());
        assert_eq!((check_size(&head, 9), check_size(&head, 10)), (Ok(()), Ok(())));
        assert_eq!(
            check_size(&head, 8),
            Err(TrustedHeadError::Truncated { trusted: 9, actual: 8 })
        );
        assert_eq!(
            (check_root(&head, &[7; 32]), check_root(&head, &[8; 32])),
            (Ok(()), Err(TrustedHeadError::Rewritten { size: 9 }))
        );
        assert_eq!(check_root(&TreeHead { size: 0, ..head.clone() }, &[8; 32]), Ok(()));
        let rewritten = TrustedHeadError::Rewritten { size: 9 };
        assert_eq!(rewritten.code(), "log_differs");
        let actual = origin(Epoch([3; 16]));
        assert_eq!(rewritten.clone().or_foreign(&head, &actual), rewritten);
        assert_eq!(rewritten.or_foreign(&head, "cvlan/other").code(), "note_of_other_log");
    }
}
