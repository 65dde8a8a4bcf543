//! The identity of an app: a node that runs a stock Tailscale client.

use crate::id::TokenId;
use cvlan_proto::v1;

/// The static Noise key of one installation. It outlasts logouts, and all of the installation's profiles share it.
pub type MachineKey = [u8; 32];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppIdentity {
    pub machine_key: MachineKey,
    /// The numeric id from an import; 0 if it is derived from the node's id.
    pub number: u64,
    /// The token of its last login.
    pub token: Option<TokenId>,
    /// Host name, operating system and version, as the client reports them.
    pub about: [Box<str>; 3],
}

impl AppIdentity {
    pub(crate) fn new(app: &v1::AppIdentity, about: [&str; 3]) -> Self {
        Self {
            machine_key: app.machine_key.as_slice().try_into().unwrap_or_default(),
            number: app.number,
            token: app.token_id.parse().ok(),
            about: about.map(Box::from),
        }
    }
}
