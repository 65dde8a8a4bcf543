//! What an event means for restores, rollback timers and offboarding. Each noun declares it for each of its events.

use crate::id::TenantId;

/// The part of an event's envelope on which its effects may depend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventOrigin {
    /// Nil for the cluster's own resources, which no diff of settings shows.
    pub tenant: TenantId,
    /// A timer or a login wrote the event, and no caller asked for it.
    pub is_system: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effects {
    /// The event may take access away, and no revert undoes it. Only a restore does, so `restore --newer` lists it.
    pub is_final_revocation: bool,
    /// The event gives an existing resource a new key or receiver, so offboarding treats its author like a creator.
    pub replaces_key: bool,
    pub(crate) timer: TimerSupport,
}

/// Whether a command with the event may have a rollback timer. The text says why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimerSupport {
    /// The diff of the settings decides.
    ByDiff,
    InChangeSet(&'static str),
    Never(&'static str),
}

impl Effects {
    /// The event takes no access away, or a diff of the settings shows that as a revertible change.
    pub(crate) const NONE: Self =
        Self { is_final_revocation: false, replaces_key: false, timer: TimerSupport::ByDiff };

    pub(crate) const FINAL: Self = Self::final_if(true);

    pub(crate) const fn final_if(is_final_revocation: bool) -> Self {
        Self { is_final_revocation, ..Self::NONE }
    }

    pub(crate) const fn without_rollback(self, cause: &'static str) -> Self {
        Self { timer: TimerSupport::Never(cause), ..self }
    }
}
