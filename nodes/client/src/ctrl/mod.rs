//! The control daemon: enrols once, follows the sync stream, feeds the data daemon.
//!
//! ```text
//!  follow ──Effect──► Shared (state.db, then the queue) ──► feed ──► CvlandClient ──Config──► cvland
//!    ▲                                                       │
//!    └────────────── Ack ◄──────── running ◄─────────────────┘
//! ```
//! All of it is one thread: the parts are futures that are polled together, and [`Shared`] is never
//! borrowed across a wait.

pub(crate) mod controller_udp;
mod controllers;
mod cvland_client;
mod exit;
mod gateway_reach;
mod health;
mod leave;
mod machine_names;
mod names;
mod offers;
mod online;
mod public_status;
mod run;
pub mod status;
mod token_file;
pub(crate) mod upgrade;

use cvlan_core::id::Checkpoint;
use cvlan_link::feed::Queue;
use cvlan_link::local::{self, StatusQuestion, Warning};
use cvlan_link::store::{Store, StoreError};
use cvlan_link::sync::{Effect, Live, Sink};
use cvlan_proto::v1::{self, Fault};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use upgrade::UpgradeRequest;
use uuid::Uuid;

pub use exit::exit_choose;
pub use leave::leave;
pub use names::{HostsFile, remove_names};
pub use run::{Exit, Settings, run};

/// How long a daemon may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// What tools ask the control daemon, as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// How are you? [`status::Status`].
    Status,
    /// What were you started with? Pairs of names and values.
    Settings,
    /// Take this machine out of its network, and end. False = it was in none.
    Leave,
    /// Send internet traffic through this node; None = by this machine's own network.
    Exit(Option<Uuid>),
}

/// What the parts share.
pub(crate) struct Shared {
    store: RefCell<Store>,
    queue: Queue,
    live: watch::Receiver<Live>,
    /// Node doors that relay packets, as a controller told them last.
    relays: RefCell<v1::Relays>,
    /// Addresses of the controllers.
    controllers: RefCell<Vec<String>>,
    /// There are other relays, controllers, certificate authorities or another exit.
    settings_changed: Notify,
    /// Asks the data daemon for its status.
    cvland: mpsc::Sender<cvland_client::Asked>,
    /// Why the data daemon does not run what it should, and since when.
    cvland_trouble: RefCell<Option<(Fault, Instant)>>,
    /// The machine itself or a peer has changed, or is gone.
    altered: watch::Sender<()>,
    /// IPv6 is switched off on the tunnel's interface.
    is_ipv6_off: Cell<bool>,
    /// Why names are not written.
    names_trouble: RefCell<Option<Warning>>,
    /// Why no controller knows which networks this machine offers.
    offers_trouble: RefCell<Option<Warning>>,
    /// The version that an administrator wants this machine to have.
    upgrade: UpgradeRequest,
    /// The machine is to leave its network.
    leaving: Notify,
}

impl Shared {
    /// How the data daemon is doing; None where it does not answer.
    async fn cvland_status(&self, question: StatusQuestion) -> Option<local::Status> {
        let (asked, status) = oneshot::channel();
        let ask = async {
            self.cvland.send((question, asked)).await.ok()?;
            status.await.ok()
        };
        timeout(ANSWER_MAX, ask).await.ok().flatten()
    }
}

impl Sink for Shared {
    fn checkpoint(&self) -> Result<Option<Checkpoint>, StoreError> {
        Ok(self.store.borrow().position()?.checkpoint)
    }

    fn own(&self) -> Result<Option<v1::Self_>, StoreError> {
        Ok(self.store.borrow().position()?.own)
    }

    fn learns(&self) -> bool {
        self.store.borrow().learns()
    }

    fn peer(&self, id: &Uuid) -> Result<Option<v1::Peer>, StoreError> {
        self.store.borrow().peer(id)
    }

    fn apply_effect(&self, effect: Effect) -> Result<(), StoreError> {
        self.store.borrow_mut().apply_effect(&effect)?;
        if !matches!(effect, Effect::Advance(_)) {
            self.altered.send_replace(());
        }
        self.queue.add(effect);
        Ok(())
    }

    fn controllers(&self, urls: &[String]) -> Result<(), StoreError> {
        let mut store = self.store.borrow_mut();
        let mut all = urls.to_vec();
        for known in store.urls()? {
            if !all.contains(&known) {
                all.push(known);
            }
        }
        store.urls_set(&all)
    }

    fn authorities(&self, pins: &v1::CaPins) -> Result<(), StoreError> {
        self.store.borrow_mut().authorities_learn(pins)
    }

    fn relays(&self, relays: v1::Relays) {
        if *self.relays.borrow() != relays {
            self.relays.replace(relays);
            self.settings_changed.notify_one();
        }
    }

    fn upgrade(&self, wanted: Option<v1::Upgrade>) {
        self.upgrade.update(wanted);
    }

    fn wipe(&self) -> Result<(), StoreError> {
        self.store.borrow_mut().wipe()?;
        self.altered.send_replace(());
        self.queue.all_again();
        Ok(())
    }
}
