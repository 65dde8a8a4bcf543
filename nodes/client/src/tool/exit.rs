//! `cvlancli exit`: lists and selects exit nodes.

use super::status::UNBLOCK_REMEDY;
use super::{Format, peers, print, print_json, table};
use crate::ctrl::request_exit_nodes;
use crate::ctrl::status::{DaemonLocation, PeerStatus, Status};
use anyhow::Context;
use cvlan_link::local::Client;
use serde::Serialize;
use std::io::{IsTerminal, Write};
use uuid::Uuid;

/// The argument that disables the exit node.
const OFF: &str = "off";

const INBOUND_WARNING: &str = "With an exit node, this machine's replies reach only its local networks and the CVLAN. Other \
 clients lose access to it, including SSH and published container ports. To undo that, run: \
 cvlancli exit off";

/// An available exit node.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct ExitNode<'a> {
    name: &'a str,
    /// Its default routes: 0.0.0.0/0, ::/0.
    internet: &'a [String],
    path: &'a str,
    used: bool,
    /// Its position in the selected list, from 1. Absent without standbys.
    #[serde(skip_serializing_if = "Option::is_none")]
    order: Option<usize>,
    /// Why it does not forward traffic; empty if no problem is known.
    problem: &'a str,
}

/// Selects the exit nodes in a comma-separated list, or none. Without a list, lists the available ones.
pub async fn run(
    daemon: &DaemonLocation,
    list: Option<&str>,
    format: Format,
) -> anyhow::Result<()> {
    if list == Some(OFF) {
        return select(daemon, Vec::new()).await;
    }
    let status = daemon.status().await?;
    status.ensure_enrolled()?;
    let Some(list) = list else { return show(&status, format) };
    let peers = find_peers(&status, list)?;
    let nodes = peers.iter().map(|peer| Uuid::parse_str(&peer.node_id));
    let nodes = nodes.collect::<Result<_, _>>().context(
        "cvlan-ctrl reports an invalid id for that machine, so the exit node was not changed; \
             restart cvlan-ctrl, then try again",
    )?;
    if status.lock.is_some() {
        eprintln!(
            "This machine is locked. The internet is blocked unless the lock file lists \
             0.0.0.0/0 for {}.",
            list.replace(',', " or ")
        );
    }
    // An SSH session may not survive the selection.
    if peers.iter().all(|peer| !peer.internet.is_empty()) && std::io::stderr().is_terminal() {
        let _ = writeln!(std::io::stderr(), "{INBOUND_WARNING}");
    }
    select(daemon, nodes).await
}

fn find_peers<'a>(status: &'a Status, list: &str) -> anyhow::Result<Vec<&'a PeerStatus>> {
    let find = |name| {
        anyhow::ensure!(
            name != OFF && !str::is_empty(name),
            "{list:?} is not a list of exit nodes; write their names as in gw1,gw2, or `off` alone"
        );
        peers::find(status, name)
    };
    list.split(',').map(str::trim).map(find).collect()
}

async fn select(daemon: &DaemonLocation, nodes: Vec<Uuid>) -> anyhow::Result<()> {
    request_exit_nodes(daemon, nodes).await?;
    anyhow::ensure!(
        is_cvland_running(daemon).await?,
        "the choice is saved, but has no effect until cvland runs; {UNBLOCK_REMEDY}"
    );
    Ok(())
}

async fn is_cvland_running(daemon: &DaemonLocation) -> anyhow::Result<bool> {
    if daemon.status().await?.data_plane.is_some() {
        return Ok(true);
    }
    // After a restart of cvland, the control daemon takes a moment to reconnect.
    let Ok(socket) = daemon.cvland_socket() else { return Ok(false) };
    Ok(Client::connect(&socket).await.is_ok())
}

fn show(status: &Status, format: Format) -> anyhow::Result<()> {
    let exits = exits(status);
    if let Format::Json = format {
        return print_json(&exits);
    }
    if status.name.is_empty() {
        let _ = writeln!(std::io::stderr(), "This machine has no peers; see `cvlancli status`.");
    } else if exits.is_empty() {
        let hint = "No exit node is available to this machine. An administrator can make gw an exit \
             node and allow its use:\n  cvlanctl route add 0.0.0.0/0 --via gw\n  cvlanctl policy \
             allow any internet all\n";
        let _ = std::io::stderr().write_all(hint.as_bytes());
    } else {
        print(&text(&exits));
    }
    for warning in status.warnings.iter().filter(|warning| warning.code.starts_with("exit_")) {
        let _ = writeln!(std::io::stderr(), "{}", warning.detail);
    }
    Ok(())
}

fn exits(status: &Status) -> Vec<ExitNode<'_>> {
    let exits = status.peers.iter().filter(|peer| !peer.internet.is_empty());
    let listed = |peer: &PeerStatus| status.exit_list.iter().find(|it| it.node_id == peer.node_id);
    let exits = exits.map(|peer| ExitNode {
        name: &peer.name,
        internet: &peer.internet,
        path: &peer.path,
        used: status.exit.as_ref() == Some(&peer.name),
        order: status.exit_list.iter().position(|it| it.node_id == peer.node_id).map(|at| at + 1),
        problem: [&peer.fault, &peer.reason]
            .into_iter()
            .find(|it| !it.is_empty())
            .map(String::as_str)
            .or_else(|| listed(peer)?.problem())
            .unwrap_or_default(),
    });
    exits.collect()
}

fn text(exits: &[ExitNode<'_>]) -> String {
    let head = ["NAME", "INTERNET", "PATH", "USED", "PROBLEM"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for exit in exits {
        let path = if exit.path.is_empty() { "-" } else { exit.path };
        let used = match exit.order {
            _ if exit.used => "yes",
            Some(_) => "standby",
            None => "",
        };
        let internet = exit.internet.join(",");
        let cells = [exit.name, &internet, path, used, exit.problem];
        rows.push(cells.map(str::to_owned).to_vec());
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctrl::status::ListedExit;
    use cvlan_link::local::ExitState;

    #[test]
    fn exit_node_list_marks_the_selected_one() {
        let peer = |name: &str, internet: &[&str]| PeerStatus {
            node_id: name.into(),
            name: name.into(),
            internet: internet.iter().map(|net| (*net).to_owned()).collect(),
            ..PeerStatus::default()
        };
        let faulty = PeerStatus { fault: "no way".into(), ..peer("gw2", &["0.0.0.0/0", "::/0"]) };
        let peers = vec![peer("db", &[]), peer("gw", &["0.0.0.0/0"]), faulty];
        let status = Status { exit: Some("gw".into()), peers, ..Status::default() };
        assert_eq!(
            text(&exits(&status)),
            "NAME  INTERNET        PATH  USED  PROBLEM\n\
             gw    0.0.0.0/0       -     yes\n\
             gw2   0.0.0.0/0,::/0  -           no way\n"
        );

        let listed = |name: &str| ListedExit {
            node_id: name.into(),
            name: name.into(),
            state: ExitState::Unchecked,
        };
        let status = Status { exit_list: vec![listed("gw2"), listed("gw")], ..status };
        assert!(text(&exits(&status)).ends_with("gw2   0.0.0.0/0,::/0  -     standby  no way\n"));
        assert_eq!(Vec::from_iter(exits(&status).iter().map(|it| it.order)), [Some(2), Some(1)]);
        assert_eq!(status.exit_summary().unwrap(), "gw (in order: gw2, gw)");
    }
}
