//! What the controller knows about a node as a source and as a server of SSH by identity.

use cvlan_base::fault::{DETAIL_MAX, errno_strip};
use cvlan_base::name::sanitize_text;
use cvlan_proto::v1;

/// Which connections from a node's address have its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SshSource {
    /// The connections that the node, or a device's gateway, confirms.
    Vouches,
    /// All connections. The node is known to be unable to vouch, and version 0.4 accepts it.
    Shared,
    /// No connection.
    Refused,
}

impl SshSource {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vouches => "vouches",
            Self::Shared => "shared",
            Self::Refused => "refused",
        }
    }

    fn of(code: &str) -> Self {
        let known = [Self::Vouches, Self::Shared].into_iter().find(|it| it.as_str() == code);
        known.unwrap_or(Self::Refused)
    }
}

/// Whether a node accepts logins by identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SshServerState {
    On,
    Unknown,
    Broken,
    Off,
}

impl SshServerState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Unknown => "unknown",
            Self::Broken => "broken",
            Self::Off => "off",
        }
    }

    fn of(code: &str) -> Self {
        let known = [Self::On, Self::Broken, Self::Off].into_iter().find(|it| it.as_str() == code);
        known.unwrap_or(Self::Unknown)
    }
}

/// The last report of a machine or an app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshRecord {
    pub source: SshSource,
    /// The source has received no SSH rule, so it forwards its containers' connections to every server.
    pub lacks_rule: bool,
    pub server: SshServerState,
    /// The cause of `server`; at most [`DETAIL_MAX`] bytes.
    pub detail: Box<str>,
}

impl SshRecord {
    pub fn new(source: SshSource, server: SshServerState) -> Self {
        Self { source, lacks_rule: false, server, detail: Box::default() }
    }

    /// Sanitises a machine's report.
    pub fn of_report(report: &v1::SshReport) -> Self {
        let source = if report.vouches { SshSource::Vouches } else { SshSource::Shared };
        let mut detail = errno_strip(&sanitize_text(&report.detail));
        detail.truncate(detail.floor_char_boundary(DETAIL_MAX));
        Self {
            source,
            lacks_rule: report.lacks_rule,
            server: SshServerState::of(&report.server),
            detail: detail.into(),
        }
    }

    pub(crate) fn of(state: &v1::SshState) -> Self {
        Self {
            source: SshSource::of(&state.source),
            lacks_rule: state.lacks_rule(),
            server: SshServerState::of(&state.server),
            detail: state.detail.as_str().into(),
        }
    }

    pub(crate) fn to_proto(&self) -> v1::SshState {
        v1::SshState {
            source: self.source.as_str().to_owned(),
            lacks_rule: self.lacks_rule.then_some(true),
            server: self.server.as_str().to_owned(),
            detail: self.detail.to_string(),
        }
    }
}
