//! Keeps the CVLAN's machine names and records in the hosts file, based on the local store. They
//! resolve while no controller is reachable, and are removed with the node.
//!
//! Any block in `/etc/hosts` is removed once its interface has been gone for a minute.

use super::abandoned_blocks::AbandonedBlocks;
use super::cvland_client::CvlandInfo;
use super::machine_names::{MACHINES_MAX, name_lines};
use super::record_lines::Records;
use super::{Shared, controllers};
use crate::names_mode::NamesMode;
use crate::state_file;
use cvlan_link::controller::ControllerUrl;
use cvlan_link::daemon;
use cvlan_link::local::Warning;
use cvlan_link::settings::check_path;
use cvlan_link::store::{HostsBlock, Store, StoreError};
use cvlan_proto::v1;
use cvlan_system::changes::FileWatch;
use cvlan_system::interfaces::interface_exists;
use cvlan_system::name_table::{NameBlock, NameTable, record_section, system_hosts_file};
use cvlan_system::tick;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Changes are batched for this long, because each write replaces the whole block.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// Time for another program to finish writing the file.
const WRITE_SETTLE_DELAY: Duration = Duration::from_millis(10);
/// Interval for checking whether the file was replaced, in case the system sends no notification.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Interval for checking whether the tunnel is up.
const TUNNEL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Above this number of machines, DNS replaces the system's hosts file where it can. Resolvers read
/// the whole file for every lookup, also for internet names.
const MACHINES_WITH_DNS_MAX: usize = 1_000;

/// Where names are written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HostsFile {
    /// The system's hosts file.
    #[default]
    System,
    /// Another file.
    At(PathBuf),
    /// Names are not written.
    None,
}

impl HostsFile {
    /// Returns true if the block is redundant and too slow. Another file may have readers that do
    /// not use this machine's DNS.
    fn yields_to_dns(&self, mode: NamesMode, is_dns_complete: bool, machines: usize) -> bool {
        (self, mode) == (&Self::System, NamesMode::Auto)
            && is_dns_complete
            && machines > MACHINES_WITH_DNS_MAX
    }
}

impl FromStr for HostsFile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self::None);
        }
        check_path(text.as_ref(), false)?;
        Ok(Self::At(text.into()))
    }
}

/// Manages this daemon's block in the hosts file.
pub(crate) struct HostsUpdater {
    setting: HostsFile,
    /// The block as recorded in the local state.
    block: HostsBlock,
}

/// The outcome of an attempt to write.
enum WriteOutcome {
    Done,
    /// The tunnel is down or in another namespace, so the names would be unreachable.
    TunnelDown,
}

impl HostsUpdater {
    pub fn new(setting: &HostsFile, cvland: &CvlandInfo) -> Self {
        let path = match setting {
            HostsFile::At(path) => path.clone(),
            HostsFile::System | HostsFile::None => system_hosts_file(),
        };
        let block = HostsBlock { path, device: cvland.ifname.clone() };
        Self { setting: setting.clone(), block }
    }

    /// Removes the names after the machine has left its CVLAN.
    pub fn remove(&self) {
        remove(&self.block);
    }

    /// Removes blocks that this machine wrote with earlier settings.
    fn remove_stale_blocks(&self, store: &mut Store) -> Result<(), StoreError> {
        for block in store.hosts_blocks()? {
            if block != self.block && remove(&block) {
                store.remove_hosts_block(&block)?;
            }
        }
        Ok(())
    }

    /// Rewrites the names whenever they change, and reports failures as warnings. Returns an error
    /// only if a restart would help.
    pub async fn update_hosts_file(&self, shared: &Shared, mode: NamesMode) -> StoreError {
        if let Err(error) = self.remove_stale_blocks(&mut shared.store.borrow_mut()) {
            return error;
        }
        let mut map_changed = shared.map_changed.subscribe();
        let mut worked = false;
        let mut replaced = None::<Instant>;
        let mut rechecks = false;
        let mut abandoned = AbandonedBlocks::default();
        loop {
            self.remove_abandoned(&mut abandoned);
            let is_recheck = std::mem::take(&mut rechecks);
            let during_write = FileWatch::new(&self.block.path);
            let written = self.write(shared, mode);
            let is_done = matches!(written, Ok(Ok(WriteOutcome::Done)));
            let poll_interval = match written {
                Ok(Ok(WriteOutcome::Done)) => {
                    shared.hosts_warning.replace(None);
                    worked = true;
                    POLL_INTERVAL
                }
                Ok(Ok(WriteOutcome::TunnelDown)) => TUNNEL_POLL_INTERVAL,
                // A service can only write the file that existed at its start. A replacement is
                // read-only until the service manager restarts the daemon.
                Ok(Err(source))
                    if worked
                        && source.kind() == io::ErrorKind::ReadOnlyFilesystem
                        && daemon::is_service() =>
                {
                    let path = self.block.path.display().to_string();
                    return StoreError::Io { path, source };
                }
                Ok(Err(error)) => {
                    self.report_error(shared, &error);
                    POLL_INTERVAL
                }
                Err(error) => return error,
            };
            // Start a new watch: the earlier one has seen this daemon's own write.
            let file = FileWatch::new(&self.block.path);
            tokio::select! {
                biased;
                () = tick::sleep(poll_interval) => {}
                // Kubernetes rewrites the hosts file before it starts each container of the pod,
                // whose program needs the names immediately.
                () = file.changed() => {
                    let is_repeated = replaced.is_some_and(|at| at.elapsed() < TUNNEL_POLL_INTERVAL);
                    sleep(if is_repeated { DEBOUNCE } else { WRITE_SETTLE_DELAY }).await;
                    replaced = Some(Instant::now());
                }
                // Another program may have written the file before `file` began to watch it. Usually
                // the change was this daemon's own, and the next pass finds nothing to write.
                () = during_write.changed(), if is_done => {
                    sleep(if is_recheck { DEBOUNCE } else { WRITE_SETTLE_DELAY }).await;
                    rechecks = true;
                }
                _ = map_changed.changed() => sleep(DEBOUNCE).await,
            }
        }
    }

    /// Another file may serve another network namespace, whose devices are not visible here.
    fn remove_abandoned(&self, abandoned: &mut AbandonedBlocks) {
        let path = &self.block.path;
        if self.setting == HostsFile::System
            && let Err(error) = abandoned.remove_expired(path, interface_exists, Instant::now())
        {
            tracing::debug!("cannot remove abandoned names from {}: {error}", path.display());
        }
    }

    fn write(
        &self,
        shared: &Shared,
        mode: NamesMode,
    ) -> Result<io::Result<WriteOutcome>, StoreError> {
        let control_names = control_names(shared)?;
        let mut store = shared.store.borrow_mut();
        let own = store
            .position()?
            .own
            .filter(|_| self.setting != HostsFile::None && !shared.is_down.get());
        let table = table(&self.block);
        let Some(mut own) = own else { return Ok(table.remove().map(|()| WriteOutcome::Done)) };
        if shared.is_ipv6_off.get() {
            own.addresses.retain(|address| !address.contains(':'));
        }
        if self.setting == HostsFile::System && !interface_exists(&self.block.device) {
            return Ok(Ok(WriteOutcome::TunnelDown));
        }
        if let Some(lock) = shared.lock.borrow().current() {
            store.add_hosts_block(&self.block)?;
            let mut lines = lock.hosts_lines(crate::lock::is_in_ranges(&own.addresses));
            lines.retain(|line| !(shared.is_ipv6_off.get() && line.contains(':')));
            lines.truncate(2 * MACHINES_MAX);
            return Ok(table
                .set_exclusive(|_| lines.clone(), |_, _| false)
                .map(|()| WriteOutcome::Done));
        }
        let peers = store.peers()?;
        if self.setting.yields_to_dns(mode, shared.is_dns_complete.get(), peers.len() + 1) {
            return Ok(table.remove().map(|()| WriteOutcome::Done));
        }
        store.add_hosts_block(&self.block)?;
        // Older versions did not record where they wrote.
        let is_old = |device: &str, lines: &[u8]| {
            self.setting == HostsFile::System
                && !interface_exists(device)
                && contains_own_address(lines, &own)
        };
        let rows = store.names()?.upserts;
        let records =
            Records { own: &own, peers: &peers, rows: &rows, control_names: &control_names };
        // Machines come first, because a reverse lookup returns the first name of an address.
        let lines = |others: &[u8]| {
            [name_lines(&own, &peers, others), record_section(records.lines(others))].concat()
        };
        let written = table.set_exclusive(lines, is_old);
        Ok(written.and_then(|()| match peers.len() {
            ..=MACHINES_MAX => Ok(WriteOutcome::Done),
            more => {
                let message =
                    format!("it lists only {MACHINES_MAX} of the CVLAN's {more} machines");
                Err(io::Error::new(io::ErrorKind::QuotaExceeded, message))
            }
        }))
    }

    fn report_error(&self, shared: &Shared, error: &io::Error) {
        let file = self.block.path.display();
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                "give cvlan-ctrl write access to that file, or"
            }
            _ => "if the names are not needed,",
        };
        let detail = format!(
            "the CVLAN's machine names are missing from {file}: {error}; {advice} disable names \
             with --hosts-file none"
        );
        let warning = Warning { code: "names_missing".to_owned(), detail, ..Warning::default() };
        let previous = shared.hosts_warning.replace(Some(warning.clone()));
        if previous.as_ref() != Some(&warning) {
            tracing::warn!("{}", warning.detail);
        }
    }
}

/// Has the names rewritten after each change of the lock.
pub(crate) async fn watch_lock(shared: &Shared) -> Infallible {
    loop {
        let due = shared.lock.borrow().wait();
        due.await;
        if shared.lock.borrow_mut().poll(std::time::Instant::now()) {
            shared.map_changed.send_replace(());
        }
    }
}

/// The host names of the controllers, the relays and the proxy.
fn control_names(shared: &Shared) -> Result<Vec<String>, StoreError> {
    let mut names = controllers::hosts(shared)?;
    let relays = shared.relays.borrow();
    let relays = relays.urls.iter().filter_map(|url| url.parse::<ControllerUrl>().ok());
    names.extend(relays.map(|url| url.host().0.to_owned()));
    Ok(names)
}

/// Removes all names that this machine has written.
pub(crate) fn remove_written_blocks(store: &mut Store) -> Result<(), StoreError> {
    for block in store.hosts_blocks()? {
        if remove(&block) {
            store.remove_hosts_block(&block)?;
        }
    }
    Ok(())
}

/// Removes all blocks from /etc/hosts, and this machine's blocks from other files, before the package is removed.
pub fn remove_names(state_dir: &Path) -> io::Result<()> {
    // A damaged state must not prevent cleaning /etc/hosts.
    let store = Store::open_read_only(state_dir).ok().flatten();
    // Root writes to no path that another user has recorded.
    let store = store.filter(|_| !state_file::is_foreign(state_dir));
    for block in store.and_then(|store| store.hosts_blocks().ok()).unwrap_or_default() {
        remove(&block);
    }
    NameBlock::remove_all(Path::new("/etc/hosts"))
}

fn table(block: &HostsBlock) -> NameBlock {
    NameBlock::new(block.path.clone(), &block.device)
}

/// Returns false if the block could not be removed.
fn remove(block: &HostsBlock) -> bool {
    let removed = table(block).remove();
    if let Err(error) = &removed {
        tracing::warn!(
            "cannot remove names from {}: {error}; delete the CVLAN's lines from that file by \
             hand",
            block.path.display()
        );
    }
    removed.is_ok()
}

/// Returns true if the hosts file lines contain an address of this machine.
fn contains_own_address(lines: &[u8], own: &v1::Self_) -> bool {
    let text = String::from_utf8_lossy(lines);
    let mut addresses = text.lines().filter_map(|line| line.split_whitespace().next());
    let is_own =
        |address: &str| own.addresses.iter().any(|own| own.split('/').next() == Some(address));
    addresses.any(is_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_block_in_the_systems_file_yields_to_working_dns() {
        for (file, mode, is_dns_complete, machines, expected) in [
            (HostsFile::System, NamesMode::Auto, true, 1_001, true),
            (HostsFile::System, NamesMode::Auto, true, 1_000, false),
            (HostsFile::System, NamesMode::Auto, false, 1_001, false),
            (HostsFile::System, NamesMode::Hosts, true, 1_001, false),
            (HostsFile::At("/srv/hosts".into()), NamesMode::Auto, true, 1_001, false),
        ] {
            let yields = file.yields_to_dns(mode, is_dns_complete, machines);
            assert_eq!(yields, expected, "{file:?} {mode:?} {is_dns_complete} {machines}");
        }
    }
}
