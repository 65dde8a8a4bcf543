//! Whether a node may have peers. The causes that withhold them are independent, and one status summarises them.

/// A node's effective status. If several causes apply, the first one in this order names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Active,
    /// Hidden from its peers, and its sync streams are closed. With the statuses below, the node keeps its stream.
    Disabled,
    /// Its owner is disabled or deleted.
    OwnerDisabled,
    /// It is an app, and its CVLAN no longer accepts apps.
    AppsOff,
    PendingApproval,
    /// Its key has expired, or its app has logged out.
    Expired,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Disabled => "disabled",
            Self::OwnerDisabled => "owner_disabled",
            Self::AppsOff => "apps_off",
            Self::PendingApproval => "pending_approval",
            Self::Expired => "expired",
        }
    }

    /// Parses a status that an administrator can set.
    pub fn of(text: &str) -> Option<Self> {
        [Self::Active, Self::Disabled].into_iter().find(|s| s.as_str() == text)
    }

    /// Parses any status.
    pub fn parse(text: &str) -> Option<Self> {
        let derived = [Self::OwnerDisabled, Self::AppsOff, Self::PendingApproval, Self::Expired];
        Self::of(text).or_else(|| derived.into_iter().find(|s| s.as_str() == text))
    }

    /// The administrator's setting: active or disabled.
    pub fn setting(self) -> Self {
        if self == Self::Disabled { self } else { Self::Active }
    }

    /// The cause, which completes "NAME …", and the remedy; `None` for an active node.
    pub fn explain(self, name: &str) -> Option<(&'static str, String)> {
        Some(match self {
            Self::Active => return None,
            Self::Disabled => {
                ("is disabled", format!("enable it with `cvlanctl node enable {name}`"))
            }
            Self::OwnerDisabled => (
                "belongs to a disabled or deleted user",
                format!("enable the user, or run `cvlanctl node update {name} --owner USER`"),
            ),
            Self::AppsOff => (
                "is an app in a CVLAN that has apps turned off",
                "run `cvlanctl cvlan update CVLAN --apps on`".to_owned(),
            ),
            Self::PendingApproval => {
                ("awaits approval", format!("approve it with `cvlanctl node approve {name}`"))
            }
            Self::Expired => {
                ("has an expired key", "its owner can renew it in the web UI".to_owned())
            }
        })
    }
}

/// The causes, other than an administrator's disabling, that can withhold a node's peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Authorization {
    /// `None` = the key does not expire.
    pub key_expires_ms: Option<u64>,
    /// The leader has recorded the expiry. No member compares the time itself.
    pub is_expired: bool,
    /// The leader has announced `key_expires_ms`.
    pub is_expiry_announced: bool,
    pub awaits_approval: bool,
    pub is_owner_disabled: bool,
    /// This cause and the next apply only to apps.
    pub are_apps_off: bool,
    /// Neither a renewal nor another owner ends a logout, because the client has discarded its key.
    pub is_logged_out: bool,
}

impl Authorization {
    pub fn status(self, is_disabled: bool) -> Status {
        let causes = [
            (is_disabled, Status::Disabled),
            (self.is_owner_disabled, Status::OwnerDisabled),
            (self.are_apps_off, Status::AppsOff),
            (self.awaits_approval, Status::PendingApproval),
            (self.is_expired || self.is_logged_out, Status::Expired),
        ];
        causes
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Status::Active, |(_, status)| status)
    }
}

/// The new nodes of a CVLAN that need an administrator's approval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Approval {
    #[default]
    Off,
    /// Those that users add themselves.
    Users,
    /// Also the machines that enrol with an administrator's token.
    All,
}

impl Approval {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Users => "users",
            Self::All => "all",
        }
    }

    pub fn of(text: &str) -> Option<Self> {
        [Self::Off, Self::Users, Self::All].into_iter().find(|it| it.as_str() == text)
    }

    /// The name, unless approval is off.
    pub fn if_on(self) -> Option<String> {
        (self != Self::Off).then(|| self.as_str().to_owned())
    }
}
