//! Analyses of SSH rules. They are encoded as access rules, so that the sweeps over classes serve both kinds.
//!
//! ```text
//!  account ─► slot ─ with the check period ─► port        SSH rule ─► allow rule        SSH test ─► port tests
//! ```

pub mod changes;
pub(super) mod encoding;
pub(super) mod expectations;
mod own_names;
