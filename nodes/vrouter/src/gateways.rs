//! Manages this vrouter's gateways, each with a state directory and a task. A standby gateway has
//! everything except a running data plane.

use crate::common::Common;
use crate::data_plane::VRouterPlane;
use crate::feed::play;
use crate::gateway::Gateway;
use crate::gateway_plane::Watched;
use crate::shared_key;
use crate::status::GatewayStatus;
use cvlan_dataplane::files::key_load;
use cvlan_link::store::{Store, StoreError};
use cvlan_proto::v1::VRouterGateway;
use cvlan_tunnel::PeerStats;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;
use uuid::Uuid;
use x25519_dalek::StaticSecret;

/// Subdirectory of the state directory.
const FOLDER: &str = "gateways";

/// All gateways. Confined to one thread.
pub(crate) struct Gateways<P> {
    folder: PathBuf,
    plane: P,
    common: Rc<Common>,
    playing: BTreeMap<Uuid, Playing>,
    running: RunningGateways,
}

/// Weak references to the running gateways, for tools.
pub(crate) type RunningGateways = Rc<RefCell<BTreeMap<Uuid, RunningGateway>>>;

pub(crate) struct RunningGateway {
    pub gateway: Weak<Gateway>,
    /// Peer statistics from the last poll.
    pub stats: Rc<RefCell<Vec<PeerStats>>>,
}

struct Playing {
    gateway: Rc<Gateway>,
    /// The gateway stops when this is dropped.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl<P: VRouterPlane> Gateways<P> {
    /// Starts the gateways found in the state directory. A gateway with corrupt state does not
    /// block the others.
    pub fn open(state_dir: &Path, plane: P, common: Rc<Common>) -> Result<Self, StoreError> {
        let folder = state_dir.join(FOLDER);
        let (playing, running) = Default::default();
        let mut gateways = Self { folder, plane, common, playing, running };
        for cvlan in folders(&gateways.folder)? {
            let opened = Store::open_vrouter(&gateways.folder_of(cvlan))
                .and_then(|store| Ok((store.gateway()?, store)));
            match opened {
                Ok((Some(gateway), store)) => gateways.start(cvlan, gateway, store),
                // A crash occurred between creating the directory and writing its first row.
                Ok((None, _)) => {}
                Err(error) => tracing::error!(%cvlan, "cannot start the gateway: {error}"),
            }
        }
        Ok(gateways)
    }

    /// Returns a live view of the running gateways.
    pub fn running(&self) -> RunningGateways {
        self.running.clone()
    }

    pub fn count(&self) -> usize {
        self.playing.len()
    }

    /// Starts and stops gateways to match the list, leaving unchanged ones undisturbed. An error
    /// affects one gateway; the others are still applied.
    pub async fn apply_list(
        &mut self,
        list: BTreeMap<Uuid, VRouterGateway>,
    ) -> Result<(), StoreError> {
        for cvlan in folders(&self.folder)? {
            if !list.contains_key(&cvlan) {
                self.end(cvlan).await;
                folder_remove(&self.folder_of(cvlan))?;
            }
        }
        let mut done = Ok(());
        for (cvlan, gateway) in list {
            done = done.and(self.apply_gateway(cvlan, gateway).await);
        }
        if let (Ok(()), Some(vpp)) = (&done, self.plane.vpp()) {
            vpp.settled();
        }
        done
    }

    async fn apply_gateway(
        &mut self,
        cvlan: Uuid,
        mut gateway: VRouterGateway,
    ) -> Result<(), StoreError> {
        let playing = self.playing.get(&cvlan);
        if let Some(playing) = playing.filter(|playing| playing.gateway.is_listed_as(&gateway)) {
            return playing.gateway.relist(gateway);
        }
        self.end(cvlan).await;
        let mut store = Store::open_vrouter(&self.folder_of(cvlan))?;
        match store.gateway()? {
            Some(before) if before.node_id != gateway.node_id => store.wipe()?,
            Some(_) => {}
            // The key is new and must be offered to the controller, even if the gateway had another
            // one before.
            None if gateway.sealed_key.is_empty() => gateway.node_id.clear(),
            None => {}
        }
        store.gateway_set(&gateway)?;
        self.start(cvlan, gateway, store);
        Ok(())
    }

    /// Records that the gateways match the controller's list. From now on, shared gateways may
    /// become active here.
    pub fn confirm_list(&self) {
        self.common.list_at.set(Some(Instant::now()));
        play_shared_gateways(&self.common, &self.running);
    }

    /// Stops all gateways. Their state is kept, and VPP keeps forwarding.
    pub async fn end_all(&mut self) {
        if let Some(vpp) = self.plane.vpp() {
            vpp.leave();
        }
        while let Some((_, playing)) = self.playing.pop_first() {
            playing.end().await;
        }
    }

    /// Deletes all gateways, including their keys.
    pub async fn forget(&mut self) -> Result<(), StoreError> {
        self.apply_list(BTreeMap::new()).await
    }

    fn start(&mut self, cvlan: Uuid, gateway: VRouterGateway, store: Store) {
        let (port, key) = match self.port_and_key(cvlan, &gateway) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(cvlan = %gateway.cvlan, "cannot start the gateway: {error}");
                let status = GatewayStatus { error, ..GatewayStatus::of(&gateway) };
                self.common.gateways.borrow_mut().insert(cvlan, status);
                return;
            }
        };
        tracing::info!(cvlan = %gateway.cvlan, tenant = %gateway.tenant, port, "starting the gateway");
        let stats = Rc::default();
        let plane = self.plane.gateway(key.to_bytes(), port);
        let plane = Watched { plane, stats: Rc::clone(&stats) };
        let gateway = Rc::new(Gateway::new(cvlan, gateway, port, key, store, self.common.clone()));
        let (stop, stopped) = oneshot::channel();
        let task = spawn_local(play(gateway.clone(), plane, self.folder_of(cvlan), stopped));
        let listed = RunningGateway { gateway: Rc::downgrade(&gateway), stats };
        self.running.borrow_mut().insert(cvlan, listed);
        self.playing.insert(cvlan, Playing { gateway, stop, task });
    }

    /// The key comes from the other vrouter or is generated on first start. It is durable before it
    /// is sent to a controller.
    fn port_and_key(
        &self,
        cvlan: Uuid,
        gateway: &VRouterGateway,
    ) -> Result<(u16, StaticSecret), String> {
        let first = self.common.endpoint.port;
        let port = u16::try_from(u32::from(first).saturating_add(gateway.number));
        let port = port.map_err(|_| {
            format!(
                "gateway number {} plus base port {first} exceeds the port range; start vrouterd \
                 with a lower port in --endpoint",
                gateway.number
            )
        })?;
        let folder = self.folder_of(cvlan);
        if !gateway.sealed_key.is_empty() {
            return Ok((port, shared_key::open(&self.common.box_key, cvlan, gateway)?));
        }
        if !gateway.active && !folder.join("wg.key").exists() {
            return Err("waiting for the private key from the other vrouter".to_owned());
        }
        Ok((port, key_load(&folder).map_err(|error| error.to_string())?))
    }

    async fn end(&mut self, cvlan: Uuid) {
        if let Some(playing) = self.playing.remove(&cvlan) {
            self.running.borrow_mut().remove(&cvlan);
            playing.end().await;
        }
        self.common.gateways.borrow_mut().remove(&cvlan);
    }

    fn folder_of(&self, cvlan: Uuid) -> PathBuf {
        self.folder.join(cvlan.to_string())
    }
}

impl Playing {
    /// Returns once its port is free and its directory is closed.
    async fn end(self) {
        let Self { gateway, stop, task } = self;
        // The directory lock is released with the last reference.
        drop((gateway, stop));
        if let Err(error) = task.await {
            tracing::error!("a gateway task failed: {error}");
        }
    }
}

/// Lets the shared gateways that are marked active start forwarding.
pub(crate) fn play_shared_gateways(common: &Common, running: &RunningGateways) {
    if !common.may_play_shared.replace(true) {
        let running = running.borrow();
        running.values().filter_map(|listed| listed.gateway.upgrade()).for_each(|g| g.feed_all());
    }
}

/// Lists the CVLANs that have a directory.
fn folders(folder: &Path) -> Result<Vec<Uuid>, StoreError> {
    let failed = |source| StoreError::Io { path: folder.display().to_string(), source };
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed(error)),
    };
    let mut found = Vec::new();
    for entry in entries {
        found.extend(entry.map_err(failed)?.file_name().to_string_lossy().parse::<Uuid>().ok());
    }
    Ok(found)
}

fn folder_remove(folder: &Path) -> Result<(), StoreError> {
    std::fs::remove_dir_all(folder)
        .map_err(|source| StoreError::Io { path: folder.display().to_string(), source })
}
