//! Finds the node, the tags and the owner behind an address, for `cvlancli whois` and for reverse proxies.
//!
//! ```text
//!  GET /whois?addr=… ─► http.rs ─► directory.rs: the node, from the map ─► identities.rs: tags and owner, from a controller
//! ```
//! A lookup is complete or it fails. Callers log users in with the result, and must not take an unknown owner for none.

mod directory;
mod http;
mod identities;

use super::Shared;
use super::public_status::{ACCEPT_INTERVAL, listen_public};
use cvlan_link::controller::ControllerClient;
use directory::Directory;
use identities::{Identities, Identity};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use http::query;

/// Maximum number of open connections. Further clients wait in the socket's backlog.
const CONNECTIONS_MAX: usize = 256;

/// The result of a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Whois {
    pub node_id: String,
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub tags: Vec<String>,
    /// Empty if the node has no owner, as is `owner_id`.
    pub owner: String,
    pub owner_id: String,
}

#[derive(Clone, Debug, thiserror::Error)]
enum WhoisError {
    #[error("{0}")]
    Invalid(String),
    #[error("no peer of this machine has the address {0}; `cvlancli peers` lists them")]
    Unknown(IpAddr),
    #[error("{address} is in a subnet behind {router}; only nodes have an identity")]
    SubnetHost { address: IpAddr, router: String },
    #[error("{0}")]
    Unavailable(String),
}

/// A node of the map, whose tags and owner may still have to be fetched.
struct Found {
    node: Whois,
    identity: Arc<Identity>,
}

/// A connection's request to the task that may read the store.
struct Lookup {
    address: IpAddr,
    reply: oneshot::Sender<Result<Found, WhoisError>>,
}

/// Parses `ADDRESS` or `ADDRESS:PORT`. The IPv4-mapped addresses of a dual-stack listener become IPv4.
pub fn parse_address(text: &str) -> Result<IpAddr, String> {
    let address = text.parse().or_else(|_| text.parse::<SocketAddr>().map(|it| it.ip()));
    address.map(|it| it.to_canonical()).map_err(|_| {
        "expected an IP address with an optional port, such as 10.20.0.3 or [fd00::3]:443"
            .to_owned()
    })
}

/// Returns the socket's path: `ctrl.whois` beside `ctrl.sock`.
pub(super) fn socket_path(ctrl_socket: &Path) -> PathBuf {
    ctrl_socket.with_extension("whois")
}

/// Serves every local user.
pub(super) async fn serve(
    ctrl_socket: &Path,
    shared: &Shared,
    controller: &ControllerClient,
) -> Infallible {
    let listener = match listen_public(&socket_path(ctrl_socket)) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(
                "cannot open the whois socket, so `cvlancli whois` is unavailable: {error}; fix \
                 that, then restart cvlan-ctrl"
            );
            return std::future::pending().await;
        }
    };
    let mut directory = Directory::new(shared);
    let mut identities = Identities::new(controller.clone());
    let mut find = |address| {
        let entry = directory.find(address)?;
        let identity = identities.get(entry, &shared.live.borrow().url)?;
        Ok(Found { node: entry.node.clone(), identity })
    };
    let (sender, mut lookups) = mpsc::channel::<Lookup>(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(http::serve(stream, sender.clone()))),
                Err(_) => sleep(ACCEPT_INTERVAL).await,
            },
            Some(lookup) = lookups.recv() => drop(lookup.reply.send(find(lookup.address))),
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn look_up(lookups: &mpsc::Sender<Lookup>, address: IpAddr) -> Result<Whois, WhoisError> {
    let stopping = || WhoisError::Unavailable("cvlan-ctrl is stopping".to_owned());
    let (reply, found) = oneshot::channel();
    lookups.send(Lookup { address, reply }).await.map_err(|_| stopping())?;
    let Found { node, identity } = found.await.map_err(|_| stopping())??;

    match identity.wait().await.clone() {
        Ok(Some(it)) => Ok(Whois { tags: it.tags, owner: it.owner, owner_id: it.owner_id, ..node }),
        Ok(None) => Err(WhoisError::Unknown(address)),
        Err(cause) => Err(WhoisError::Unavailable(format!(
            "{address} is the node {}, but no controller confirms its tags and owner: {cause}; \
             see `cvlancli status`, then try again",
            node.name
        ))),
    }
}
