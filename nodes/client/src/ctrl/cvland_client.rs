//! The control daemon's client for the data daemon. It uses a single connection, so requests stay
//! in order.

use super::Shared;
use cvlan_core::fault::{PORT_TAKEN, TUNNEL_DOWN, new_fault};
use cvlan_link::URLS_MAX;
use cvlan_link::feed::{Change, DataPlane, FeedError};
use cvlan_link::local::{
    Client, Config, LocalError, Relays, Reply, Request, Status, StatusQuestion,
};
use cvlan_link::store::{Identity, Position, StoreError};
use cvlan_proto::v1;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

/// Retry delays for a data daemon that is down, and for one that rejected a request.
const RETRY: Duration = Duration::from_millis(500);
const RETRY_REFUSED: Duration = Duration::from_secs(3);

/// The identity that the data daemon reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CvlandInfo {
    pub public_key: Vec<u8>,
    pub listen_port: u16,
    pub ifname: String,
}

impl CvlandInfo {
    pub fn of(status: &Status) -> Self {
        let listen_port = u16::try_from(status.listen_port).unwrap_or_default();
        Self { public_key: status.public_key.clone(), listen_port, ifname: status.ifname.clone() }
    }
}

/// Connects, retrying until the data daemon responds.
pub(crate) async fn connect(path: &Path) -> (Client, CvlandInfo) {
    let mut known = String::new();
    loop {
        match identify(path).await {
            Ok(met) => return met,
            Err(error) => {
                let error = error.to_string();
                if error != known {
                    tracing::warn!("cvland: {error}; waiting for it");
                    known = error;
                }
            }
        }
        sleep(RETRY).await;
    }
}

pub(crate) async fn identify(path: &Path) -> Result<(Client, CvlandInfo), LocalError> {
    let mut client = Client::connect(path).await?;
    let info = CvlandInfo::of(&client.status().await?);
    Ok((client, info))
}

/// Reconfigures the data daemon when the active CA changes, because it verifies relays against that
/// CA. Returns only if the store fails.
pub(crate) async fn watch_signing_authority(shared: &Shared) -> StoreError {
    let mut changes = shared.store.borrow().watch_authorities();
    let mut known = None;
    loop {
        let signs = match shared.store.borrow().authority() {
            Ok(signs) => signs,
            Err(error) => return error,
        };
        if known.replace(signs).is_some_and(|before| before != signs) {
            shared.settings_changed.notify_one();
        }
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// With a mismatched key the data daemon runs, but no traffic passes.
const OTHER_KEY: &str = "its WireGuard key differs from the one this machine enrolled with, so no peer accepts it; \
     restore wg.key in its state directory, or enrol again: run cvlancli leave, then start \
     cvlan-ctrl with a new token";

/// A status request, and the channel for its response.
pub(crate) type Asked = (StatusQuestion, oneshot::Sender<Status>);

/// Sends the configuration to the data daemon.
pub(crate) struct CvlandClient<'a> {
    pub shared: &'a Shared,
    pub socket: &'a Path,
    pub identity: &'a Identity,
    /// Publishes the identity that the data daemon reports.
    pub infos: &'a watch::Sender<CvlandInfo>,
    pub asked: mpsc::Receiver<Asked>,
    pub client: Option<Client>,
    /// The checkpoint last sent to the data daemon; empty if its tunnel is down. Checkpoints
    /// without changes are not sent.
    pub runs: Option<String>,
    /// The data daemon cannot bind its UDP port.
    pub is_port_taken: bool,
    /// The data daemon's key differs from the enrolled one, for example after losing its state
    /// directory.
    pub has_other_key: bool,
}

/// Events other than changes of the store.
pub(crate) enum Event {
    Gone,
    /// The relays, controllers or exit node changed.
    SettingsChanged,
    Asked(Asked),
}

impl CvlandClient<'_> {
    /// Builds the settings that accompany every configuration.
    fn config(&self, checkpoint: String) -> Result<Config, StoreError> {
        let exit = self.shared.store.borrow().exit()?;
        let known = self.shared.relays.borrow().clone();
        let urls = known.urls.into_iter().take(URLS_MAX).collect::<Vec<_>>();
        let Identity { node_id, ca_pin, .. } = self.identity;
        let signs = self.shared.store.borrow().authority()?;
        // Until a controller has sent relays, the data daemon keeps the ones it has.
        let relays = (!urls.is_empty()).then(|| Relays {
            node_id: node_id.to_string(),
            ca_pin: signs.unwrap_or(*ca_pin).to_vec(),
            urls,
            offloads_off: known.offloads_off,
        });
        Ok(Config {
            checkpoint,
            exit: exit.map(|exit| exit.node_id.to_string()),
            relays,
            controllers: self.shared.controllers.borrow().clone(),
            ..Config::default()
        })
    }

    async fn send(&mut self, config: Config) -> Result<(), FeedError> {
        let checkpoint = config.checkpoint.clone();
        self.runs = None;
        self.call(Request::Configure(Box::new(config))).await?;
        self.runs = Some(checkpoint);
        Ok(())
    }

    async fn call(&mut self, request: Request) -> Result<Reply, FeedError> {
        let client = match &mut self.client {
            Some(client) => client,
            None => {
                let (client, met) = identify(self.socket).await.map_err(failed)?;
                self.has_other_key = met.public_key != self.identity.wg_key;
                self.infos.send_if_modified(|known| std::mem::replace(known, met.clone()) != met);
                self.client.insert(client)
            }
        };
        let reply = client.call(request).await;
        self.is_port_taken = reply.as_ref().is_err_and(|error| error.code() == "port_unavailable");
        if !matches!(reply, Ok(_) | Err(LocalError::Refused { .. })) {
            self.client = None;
        }
        reply.map_err(failed)
    }
}

fn failed(error: LocalError) -> FeedError {
    match error {
        LocalError::Refused { code, .. } if code == "out_of_step" => FeedError::OutOfStep,
        LocalError::Refused { code, detail } => {
            FeedError::Failed { detail: format!("{detail} ({code})"), again: RETRY_REFUSED }
        }
        LocalError::Unreachable { path, source }
            if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
        {
            let detail = format!("it is not running at {path}; start it and check its log");
            FeedError::Failed { detail, again: RETRY }
        }
        error => FeedError::Failed { detail: error.to_string(), again: RETRY },
    }
}

impl DataPlane for CvlandClient<'_> {
    type Event = Event;

    async fn configure(
        &mut self,
        position: &Position,
        peers: Vec<v1::Peer>,
    ) -> Result<(), FeedError> {
        let checkpoint = position.checkpoint.map(|at| at.to_string()).unwrap_or_default();
        let config = self.config(checkpoint)?;
        self.send(Config { own: position.own.clone(), peers, ..config }).await
    }

    async fn patch(&mut self, change: Change) -> Result<(), FeedError> {
        let Change { checkpoint, own, upserts: peers, removed } = change;
        let removed = removed.iter().map(ToString::to_string).collect();
        let (base, config) = (self.runs.clone(), self.config(checkpoint.to_string())?);
        self.send(Config { base, own, peers, removed, ..config }).await
    }

    async fn down(&mut self) -> Result<(), FeedError> {
        if self.runs.as_deref() != Some("") {
            self.runs = None;
            self.call(Request::Down(())).await?;
            self.runs = Some(String::new());
        }
        Ok(())
    }

    async fn event(&mut self) -> Event {
        let gone = async {
            match &self.client {
                Some(client) => client.closed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = gone => Event::Gone,
            () = self.shared.settings_changed.notified() => Event::SettingsChanged,
            Some(asked) = self.asked.recv() => Event::Asked(asked),
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), FeedError> {
        match event {
            Event::Gone => {
                (self.client, self.runs) = (None, None);
                Err(FeedError::Failed {
                    detail: "it has exited; start it and check its log".to_owned(),
                    again: RETRY,
                })
            }
            // If nothing is configured yet, the next configuration includes the change.
            Event::SettingsChanged => match self.runs.clone().filter(|runs| !runs.is_empty()) {
                Some(runs) => {
                    let config = self.config(runs.clone())?;
                    self.send(Config { base: Some(runs), ..config }).await
                }
                None => Ok(()),
            },
            Event::Asked((question, asked)) => {
                if self.client.is_some()
                    && let Reply::Status(status) = self.call(Request::Status(question)).await?
                {
                    // The requester may have timed out.
                    let _ = asked.send(*status);
                }
                Ok(())
            }
        }
    }

    fn trouble_set(&mut self, trouble: &str) {
        let trouble = if trouble.is_empty() && self.has_other_key { OTHER_KEY } else { trouble };
        let mut known = self.shared.cvland_trouble.borrow_mut();
        if trouble.is_empty() {
            *known = None;
            return;
        }
        let code = if self.is_port_taken { PORT_TAKEN } else { TUNNEL_DOWN };
        let detail = format!("cvland (the data plane): {trouble}");
        let fault = new_fault(code, detail);
        if known.as_ref().is_none_or(|(known, _)| *known != fault) {
            tracing::warn!("cvland: {trouble}");
            let since = known.as_ref().map_or_else(Instant::now, |(_, since)| *since);
            *known = Some((fault, since));
        }
    }
}
