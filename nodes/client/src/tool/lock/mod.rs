//! `cvlancli lock`: edits the lock file, and waits until `cvland` enforces it.

mod edit;
mod preview;

use super::{Format, confirm, print, print_json};
use crate::ctrl::status::{DaemonLocation, Status};
use crate::lock::{self, FILE, LockFile, PeerLine, format_prefixes};
use crate::update::{DIRECTORY, RECORD};
use anyhow::{Context, Result, bail, ensure};
use cvlan_base::fault::LOCK_MISMATCH;
use cvlan_base::name::{DOMAIN, name_check, plural};
use cvlan_link::local::{Client, Reply, Request, StatusQuery};
use cvlan_link::network_map::{NetworkMap, SharedMap};
use cvlan_link::networks;
use cvlan_link::store::Store;
use edit::Editor;
use ipnet::IpNet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Subcommand)]
pub enum LockCommand {
    /// Lock this machine: accept traffic only from the named peers, with their current keys and addresses
    On {
        /// Names of the peers to admit
        #[arg(value_name = "PEER")]
        peers: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Print this machine's name, key and addresses, for `cvlancli lock add` on a locked peer
    Line,
    /// Add a peer to the lock file, or replace its key and addresses
    Add {
        /// NAME KEY ADDRESS..., as `cvlancli lock line` prints them on the peer. Append the subnets that it routes
        #[arg(required = true)]
        line: Vec<String>,
        /// Do not ask for confirmation, even if this ends a connection
        #[arg(short, long)]
        yes: bool,
    },
    /// Remove a peer from the lock file, which blocks its traffic
    Remove {
        /// Name of the peer in the lock file
        name: String,
        /// Do not ask for confirmation, even if this ends a connection
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete the lock file, and accept all peers that the controller sends
    Off,
    /// Check that cvland enforces the lock file, and that the file has its peers' current keys and addresses; exit with 1 if not
    #[command(visible_alias = "status")]
    Check {
        /// Only check the syntax of this file
        file: Option<PathBuf>,
    },
}

/// Returns false if the user has declined.
pub async fn run(daemon: &DaemonLocation, command: LockCommand, format: Format) -> Result<bool> {
    match command {
        LockCommand::On { peers, yes } => return turn_on(daemon, &peers, yes).await,
        LockCommand::Add { line, yes } => {
            let is_self = line.first().is_some_and(|it| it == "self");
            let line = PeerLine::parse(&line.join(" "));
            ensure!(line.is_ok() || !is_self, "to change the line `self`, edit {FILE}");
            let line = line?;
            return set_peer(daemon, &line.name.clone(), Some(line), yes).await;
        }
        LockCommand::Remove { name, yes } => {
            return set_peer(daemon, &name.to_ascii_lowercase(), None, yes).await;
        }
        LockCommand::Line => show(format, "line", &own_line(&daemon.status().await?)?.to_string())?,
        LockCommand::Off => {
            Editor::open()?.remove()?;
            report(daemon, None).await?;
        }
        LockCommand::Check { file: Some(path) } => {
            let parsed = lock::read_bytes(&path).and_then(|(bytes, _)| LockFile::parse(&bytes));
            let peers = parsed.with_context(|| path.display().to_string())?.peers.len();
            show(format, "result", &format!("valid, {}", plural(peers, "peer")))?;
        }
        LockCommand::Check { file: None } => {
            let file = LockFile::parse(&Editor::open()?.read()?).context(FILE)?;
            check_no_update()?;
            let is_running = wait_for(daemon, Some(&file)).await?;
            ensure!(is_running, "cvland is not responding; see `cvlancli status`");
            check_against_map(daemon).await?;
            show(format, "result", &format!("on, {}", plural(file.peers.len(), "peer")))?;
        }
    }
    Ok(true)
}

/// Fails unless `cvland` confirms that the file has every key and address that its nodes use.
async fn check_against_map(daemon: &DaemonLocation) -> Result<()> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let status = daemon.status().await?;
        let lock = status.lock.filter(|_| status.running).context(
            "cvlan-ctrl has not confirmed the lock, so the hosts file may still have names that \
             are not in the lock file; restart cvlan-ctrl",
        )?;
        if let Some(mismatch) = status.warnings.iter().find(|it| it.code == LOCK_MISMATCH) {
            bail!("{}", mismatch.detail);
        }
        ensure!(
            lock.refused_routes.is_empty(),
            "the controller routes {} through this machine, but the line `self` of {FILE} omits that; \
             add the prefix, or have the route deleted",
            lock::abbreviate(&lock.refused_routes, lock.refused_routes.len())
        );
        // A machine without a network map has no peers to compare.
        if lock.is_compared || status.addresses.is_empty() {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "cvland has not compared {FILE} with its peers; if you have upgraded the agent, \
             restart cvland and cvlan-ctrl"
        );
        sleep(POLL_INTERVAL).await;
    }
}

fn show(format: Format, field: &str, text: &str) -> Result<()> {
    match format {
        Format::Json => print_json(&serde_json::json!({field: text}))?,
        Format::Table => print(&format!("{text}\n")),
    }
    Ok(())
}

/// The line of `cvlancli status`. Only the data daemon confirms a lock.
pub(super) fn summary(status: &Status) -> Option<String> {
    match &status.lock {
        Some(lock) if lock.error.is_some() => Some("damaged: no peer is admitted".to_owned()),
        Some(lock) => Some(format!("on, {}", plural(lock.peers as usize, "peer"))),
        None => (!status.public_key.is_empty() && Path::new(FILE).exists())
            .then(|| "not enforced; run `sudo cvlancli lock check`".to_owned()),
    }
}

fn own_addresses(status: &Status) -> Result<Vec<IpNet>> {
    status.ensure_enrolled()?;
    // The controller's names must not add words to a line.
    let has_names = [&status.name, &status.cvlan].iter().all(|it| name_check("node", it).is_ok());
    ensure!(has_names, "this machine has no network map; see `cvlancli status`");
    status.addresses.iter().map(|it| Ok(it.parse::<IpNet>()?.addr().into())).collect()
}

fn own_line(status: &Status) -> Result<PeerLine> {
    let addresses = format_prefixes(&own_addresses(status)?);
    ensure!(!status.public_key.is_empty(), "cvland is not responding; start it, then try again");
    PeerLine::parse(&format!("{} {} {addresses}", status.name, status.public_key))
}

fn read_map(daemon: &DaemonLocation) -> Result<SharedMap> {
    let map = SharedMap::default();
    if let Some(store) = Store::open_read_only(&daemon.state_dir)? {
        map.apply_full(store.position()?.own.as_ref(), &store.peers()?);
    }
    Ok(map)
}

fn first_text(status: &Status, map: &NetworkMap, peers: &[String]) -> Result<String> {
    let mut own = own_addresses(status)?;
    own.extend(status.networks.iter().filter_map(|it| it.parse::<IpNet>().ok()));
    own.extend(networks::parse(map.own().and_then(|it| it.networks_standby.as_ref())));
    let translations = map.own().and_then(|it| it.translations.as_ref());
    let translated = translations.into_iter().flat_map(|it| &it.routes);
    let translated = translated.filter(|it| status.networks.contains(&it.prefix));
    own.extend(translated.filter_map(|it| it.local_prefix.parse::<IpNet>().ok()));

    let Status { cvlan, name, .. } = status;
    let mut text = format!("zone {cvlan}.{DOMAIN}\nname {name}\nself {}\n", format_prefixes(&own));
    for name in peers {
        let peer = map.peers().find(|it| it.name.eq_ignore_ascii_case(name));
        let peer = peer.with_context(|| format!("{name:?} is not a peer; see `cvlancli peers`"))?;
        let mut line = PeerLine::of_peer(map, peer)?;
        if status.selected_exits().any(|it| it == peer.name) {
            line.prefixes.extend(&peer.default_routes);
        }
        text += &format!("{line}\n");
    }
    Ok(text)
}

async fn turn_on(daemon: &DaemonLocation, peers: &[String], yes: bool) -> Result<bool> {
    let editor = Editor::open()?;
    ensure!(
        !lock::may_exist(FILE),
        "{FILE} exists; use `cvlancli lock add` and `remove`, or edit it"
    );
    check_no_update()?;
    let status = daemon.status().await?;
    let map = read_map(daemon)?;
    let text = first_text(&status, &map.read(), peers)?;
    let file = LockFile::parse(text.as_bytes())?;

    eprintln!("{text}");
    eprintln!(
        "These lines come from the controller. Compare them with `cvlancli lock line` on each peer."
    );
    if text.split_whitespace().any(|it| it.parse::<IpNet>().is_ok()) {
        eprintln!(
            "The subnets in them come from the controller's routes. Check that you want each one."
        );
    }
    eprintln!(
        "Only the full names of these peers will resolve: no short names, records or split DNS."
    );
    preview::warn(&status, &map.read(), None, &file);
    if !yes && !confirm("Lock this machine?")? {
        return Ok(false);
    }
    check_no_update()?;
    editor.write(&text)?;
    report(daemon, Some(&file)).await?;
    Ok(true)
}

fn check_no_update() -> Result<()> {
    ensure!(
        !Path::new(DIRECTORY).join(RECORD).exists(),
        "an update is in progress, and may end with a version that ignores the lock; try again \
         when the update has finished"
    );
    Ok(())
}

async fn set_peer(
    daemon: &DaemonLocation,
    name: &str,
    line: Option<PeerLine>,
    yes: bool,
) -> Result<bool> {
    let editor = Editor::open()?;
    let bytes = editor.read()?;
    let before = LockFile::parse(&bytes).context(FILE)?;
    ensure!(
        line.is_some() || before.peers.contains_key(name),
        "{FILE} has no peer {name:?}; that file lists the admitted peers"
    );
    // A damaged state must not prevent the removal of a stolen key.
    let status = daemon.status().await.unwrap_or_default();
    let map = read_map(daemon).unwrap_or_default();
    let line = line.map(|it| it.with_device_of(&map.read()));
    let text = edit::with_peer(&cvlan_link::text::decode(&bytes), name, line.as_ref());
    let after = LockFile::parse(text.as_bytes())?;

    let ends_connection = preview::warn(&status, &map.read(), Some(&before), &after);
    if line.is_none() && is_admitted(&map.read(), &after, name) {
        eprintln!(
            "warning: another line of {FILE} still admits {name}. To block that peer, remove \
             that line too."
        );
    }
    // A replaced line that cuts its peer off probably has a typo.
    let [was_admitted, stays] = [&before, &after].map(|it| is_admitted(&map.read(), it, name));
    if (ends_connection || line.is_some() && was_admitted && !stays)
        && !yes
        && !confirm("Continue?")?
    {
        return Ok(false);
    }
    editor.write(&text)?;
    report(daemon, Some(&after)).await?;
    Ok(true)
}

fn is_admitted(map: &NetworkMap, file: &LockFile, name: &str) -> bool {
    map.peers().any(|it| it.name == name && file.admits(map, it))
}

async fn report(daemon: &DaemonLocation, file: Option<&LockFile>) -> Result<()> {
    match (wait_for(daemon, file).await?, file) {
        (false, _) => eprintln!(
            "The change is saved, but cvland is not responding. It reads {FILE} at its start."
        ),
        (true, Some(file)) => {
            eprintln!("This machine is locked, and admits {}.", plural(file.peers.len(), "peer"));
            let warnings = daemon.status().await.unwrap_or_default().warnings;
            for mismatch in warnings.iter().filter(|it| it.code == LOCK_MISMATCH) {
                eprintln!("warning: {}.", mismatch.detail);
            }
        }
        (true, None) => eprintln!("The lock is off, and this machine trusts the controller."),
    }
    Ok(())
}

/// Returns false if `cvland` does not respond, and fails if it enforces something else.
async fn wait_for(daemon: &DaemonLocation, file: Option<&LockFile>) -> Result<bool> {
    let Ok(socket) = daemon.cvland_socket() else { return Ok(false) };
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let query = Request::Status(StatusQuery { without_peers: true, ..StatusQuery::default() });
        let reply =
            timeout(APPLY_TIMEOUT, async { Client::connect(&socket).await?.call(query).await });
        let Ok(Ok(Reply::Status(status))) = reply.await else { return Ok(false) };
        if status.lock.as_ref().map(|it| &it.sha256) == file.map(|it| &it.sha256) {
            return Ok(true);
        }
        ensure!(
            status.lock_report.is_some(),
            "the running cvland is too old for a lock; restart it"
        );
        if Instant::now() >= deadline {
            match status.lock.and_then(|it| it.error) {
                Some(error) => bail!("{FILE} admits no peer: {error}"),
                None => {
                    bail!("cvland has not applied {FILE}; check that its user can read that file")
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
