//! Explains why the result of a merge should not allow some access.

use crate::rejection::Rejection;
use crate::settings::{Doubt, Suspect, restriction_conflict};

pub(super) enum Excess {
    /// A command removed it.
    Returned {
        origin: String,
    },
    MayBeReturned(Suspect),
    /// The set lacks it, and no command gave it.
    Unwanted,
    MayBeUnwanted(Suspect),
}

impl Excess {
    /// Fails if the excess is certain. Otherwise `doubt` keeps the most serious one, and the search continues.
    pub fn report(
        self,
        doubt: &mut Option<Doubt>,
        access: impl Fn() -> String,
    ) -> Result<(), Rejection> {
        let explain = |reason: &str| {
            format!("after this change, the policy would allow {}. {reason}", access())
        };
        let refuse = |reason: &str| Err(restriction_conflict(&explain(reason)));
        let (Suspect { origin, is_legacy }, suspicion) = match self {
            Self::Returned { origin } => {
                return refuse(&format!("An earlier command ({origin}) removed that access"));
            }
            Self::Unwanted => {
                return refuse(
                    "Your change alone would block that access. The access results from \
                     combining your change with an earlier command's edit, which --keep-restrictions \
                     keeps",
                );
            }
            Self::MayBeReturned(suspect) => (suspect, "removed that access"),
            Self::MayBeUnwanted(suspect) => {
                (suspect, "given that access, which your change alone would block")
            }
        };
        if doubt.as_ref().is_none_or(|it| it.is_legacy && !is_legacy) {
            let finding = explain(&format!(
                "An earlier command ({origin}) may have {suspicion}, but the command is too old to check"
            ));
            *doubt = Some(Doubt { finding, is_legacy });
        }
        Ok(())
    }
}
