//! `cvlanctl node upgrade`: another version for many machines, a few at a time. Each machine takes the version back if it
//! does not connect with it; after two of these no further machine is asked.
//!
//! ```text
//!  1 machine ─► 5 % ─► a quarter ─► a quarter ─► …       each step waits until its machines run the version
//!     └────────── a failure: one machine at a time ─────► a second one: the end
//! ```

use crate::client::{Client, LIST_MAX, segment};
use crate::failure::Failure;
use crate::node_columns::NOUN;
use crate::node_selection::{Selection, change_all, in_words};
use crate::print::{talk, text};
use crate::prompt::confirm;
use clap::Args;
use cvlan_core::fault::NOT_PACKAGED;
use cvlan_core::name::plural;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// After so many failures no further machine is asked.
const FAILED_MAX: usize = 2;
/// Time between two requests for the machines.
const LOOK: Duration = Duration::from_secs(2);
/// A machine hears of the upgrade within 30 seconds, and takes it back after two minutes at most.
const PATIENCE: Duration = Duration::from_secs(300);
/// So many machines are read one by one.
const SINGLY_MAX: usize = 50;
/// The file of a controller with the version of its packages.
const VERSION_FILE: &str = "/install/version";

/// What to upgrade, and to which version.
#[derive(Args)]
pub struct Upgrade {
    #[command(flatten)]
    nodes: Selection,
    /// The version, as `node list -o wide` shows it; the controller needs its package [default: that of the
    /// controller]
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Also ask machines that went back from this version before
    #[arg(long)]
    again: bool,
}

/// The result of one machine's upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    Waits,
    Runs,
    /// The machine has no package.
    ByHand,
    Failed(String),
}

/// The fault of a machine that went back.
fn failure(node: &Value) -> Option<String> {
    let faults = node.get("faults").and_then(Value::as_array).into_iter().flatten();
    let mut failed = faults.filter(|fault| text(fault, "code") == "upgrade_failed");
    failed.next().map(|fault| text(fault, "detail"))
}

/// `before`: the failure of an earlier try.
fn outcome(node: &Value, version: &str, before: Option<&String>) -> Outcome {
    let is_online = node.get("online").and_then(Value::as_bool).unwrap_or_default();
    match failure(node).filter(|why| Some(why) != before) {
        _ if text(node, "agentVersion") == version && is_online => Outcome::Runs,
        Some(why) if why.contains(NOT_PACKAGED) => Outcome::ByHand,
        Some(why) => Outcome::Failed(why),
        None => Outcome::Waits,
    }
}

/// How many machines come next, of so many that are left.
fn step(done: usize, failed: usize, total: usize, left: usize) -> usize {
    let size = match (done, failed) {
        (0, _) | (_, 1..) => 1,
        (1, 0) => total.div_ceil(20),
        (_, 0) => total.div_ceil(4),
    };
    size.clamp(1, left.max(1))
}

impl Upgrade {
    /// Upgrades the machines, and prints the progress.
    pub async fn run(self, mut client: Client, home: &str) -> Result<(), Failure> {
        let found = self.nodes.find(&mut client, home).await?;
        let version = client.file(VERSION_FILE).await?.ok_or_else(|| {
            let detail = "this controller has no packages for machines, because it was not installed from one";
            Failure::new("no_packages", detail)
                .hint("install the package cvlan-controller, or upgrade the machines by hand")
        })?;
        let version = version.trim().to_owned();
        if let Some(wanted) = self.to.filter(|wanted| *wanted != version) {
            let detail =
                format!("the controller has the machines' package of {version}, not of {wanted}");
            return Err(Failure::new("version_missing", detail)
                .hint("upgrade the controller first: machines get their package from it"));
        }
        // These were asked for another version, and got this one by hand.
        let mut settled = found.clone();
        settled.retain(|node| {
            text(node, "agentVersion") == version && !text(node, "upgradeTo").is_empty()
        });
        let machines = due(found, &version, self.again);
        let asks = !machines.is_empty() && self.nodes.preview(&machines);
        confirm(&format!("upgrade {} to {version}", plural(machines.len(), "machine")), !asks)?;
        withdraw(&mut client, home, &settled).await?;
        let total = machines.len();
        if total == 0 {
            talk(&format!("no machine is left to upgrade to {version}"));
            return Ok(());
        }
        talk(&format!("{} to {version}", in_words(&machines)));
        let (mut left, mut done, mut failed) = (machines, 0, Vec::new());
        let mut by_hand = Vec::new();
        while !left.is_empty() {
            let rest = left.split_off(step(done, failed.len(), total, left.len()));
            let batch = std::mem::replace(&mut left, rest);
            change_all(&mut client, home, &batch, json!({"upgradeTo": version})).await?;
            for (name, outcome) in wait(&mut client, home, &batch, &version).await? {
                match outcome {
                    Outcome::Runs => {
                        done += 1;
                        talk(&format!("{name} runs {version} ({done} of {total})"));
                    }
                    Outcome::ByHand => {
                        talk(&format!("{name} is left out: {NOT_PACKAGED}"));
                        by_hand.push(name);
                    }
                    Outcome::Failed(why) => {
                        talk(&format!("{name}: {why}"));
                        failed.push(name);
                    }
                    Outcome::Waits => {
                        talk(&format!(
                            "{name}: nothing was heard of it for {} s",
                            PATIENCE.as_secs()
                        ));
                        failed.push(name);
                    }
                }
            }
            let without_package: Vec<Value> =
                batch.into_iter().filter(|node| by_hand.contains(&NOUN.name_of(node))).collect();
            withdraw(&mut client, home, &without_package).await?;
            if failed.len() >= FAILED_MAX && !left.is_empty() {
                break;
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "{done} of {total} machines run {version}; it failed on {}; others were not asked: {}",
            failed.join(", "),
            left.len()
        );
        let hint = "see what is wrong there (`cvlancli status`), then run the command again, with --again for these machines";
        Err(Failure::new("upgrade_stopped", detail).hint(hint))
    }
}

/// Lets these machines keep their versions.
async fn withdraw(client: &mut Client, home: &str, nodes: &[Value]) -> Result<(), Failure> {
    match nodes {
        [] => Ok(()),
        nodes => change_all(client, home, nodes, json!({"upgradeTo": ""})).await,
    }
}

/// The machines that can upgrade now. Prints why the others are left out.
fn due(found: Vec<Value>, version: &str, again: bool) -> Vec<Value> {
    let (mut offline, mut went_back, mut old) = (Vec::new(), Vec::new(), Vec::new());
    let mut due = Vec::new();
    for node in found {
        let runs = text(&node, "agentVersion");
        if runs.is_empty() || runs == version {
            continue;
        }
        let is_online = node.get("online").and_then(Value::as_bool).unwrap_or_default();
        if runs.starts_with("0.1.") {
            old.push(node);
        } else if !is_online {
            offline.push(node);
        } else if !again && failure(&node).is_some_and(|why| why.contains(version)) {
            went_back.push(node);
        } else {
            due.push(node);
        }
    }
    for (nodes, why) in [
        (
            old,
            "version 0.1 cannot upgrade itself (`cvlanctl token create --install` prints a line that does it there)",
        ),
        (offline, "offline"),
        (went_back, "went back from this version before (--again asks them)"),
    ] {
        if !nodes.is_empty() {
            talk(&format!("left out, {why}: {}", in_words(&nodes)));
        }
    }
    due
}

/// Waits until each of these machines runs the version, or the old one again.
async fn wait(
    client: &mut Client,
    home: &str,
    batch: &[Value],
    version: &str,
) -> Result<BTreeMap<String, Outcome>, Failure> {
    let mut before: BTreeMap<String, String> =
        batch.iter().filter_map(|node| Some((text(node, "id"), failure(node)?))).collect();
    let names = batch.iter().map(|node| (text(node, "id"), NOUN.name_of(node)));
    let names: BTreeMap<String, String> = names.collect();
    let begun = Instant::now();
    loop {
        sleep(LOOK).await;
        let nodes = match read(client, home, &names).await {
            Ok(nodes) => nodes,
            // Another controller may take over.
            Err(failure) if failure.is_uncertain() && begun.elapsed() < PATIENCE => continue,
            Err(failure) => return Err(failure),
        };
        // The next failure may have the same reason.
        for node in nodes.iter().filter(|node| failure(node).is_none()) {
            before.remove(&text(node, "id"));
        }
        let outcomes = nodes.iter().filter_map(|node| {
            let id = text(node, "id");
            Some((names.get(&id)?.clone(), outcome(node, version, before.get(&id))))
        });
        let outcomes: BTreeMap<String, Outcome> = outcomes.collect();
        let waiting = outcomes.values().filter(|outcome| **outcome == Outcome::Waits).count();
        if waiting == 0 || begun.elapsed() >= PATIENCE {
            return Ok(outcomes);
        }
    }
}

/// These machines as they are now. A few are read one by one: the whole list may have 100,000.
async fn read(
    client: &mut Client,
    home: &str,
    names: &BTreeMap<String, String>,
) -> Result<Vec<Value>, Failure> {
    if names.len() > SINGLY_MAX {
        return client.list(&format!("{home}/nodes"), LIST_MAX).await;
    }
    let mut nodes = Vec::with_capacity(names.len());
    for id in names.keys() {
        match client.get(&format!("{home}/nodes/{}", segment(id)?)).await {
            Ok(node) => nodes.push(node),
            // The machine was deleted meanwhile.
            Err(failure) if failure.is_unresolved("node") => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(version: &str, online: bool, failed: &str) -> Value {
        let faults = match failed {
            "" => json!([]),
            why => json!([{"code": "upgrade_failed", "detail": why}]),
        };
        json!({"name": "web", "agentVersion": version, "online": online, "faults": faults})
    }

    #[test]
    fn steps_grow_and_a_failure_makes_them_small() {
        for (done, failed, left, wanted) in [
            (0, 0, 100, 1),
            (1, 0, 99, 5),
            (6, 0, 94, 25),
            (81, 0, 19, 19),
            (6, 1, 93, 1),
            (0, 1, 99, 1),
        ] {
            assert_eq!(step(done, failed, 100, left), wanted, "{done} done, {failed} failed");
        }
        assert_eq!(step(1, 0, 2, 1), 1);
    }

    #[test]
    fn an_earlier_failure_is_no_news() {
        let before = "the upgrade to 2 failed: a".to_owned();
        for (node, wanted) in [
            (machine("1", true, ""), Outcome::Waits),
            (machine("2", false, ""), Outcome::Waits),
            (machine("2", true, ""), Outcome::Runs),
            (machine("1", true, &before), Outcome::Waits),
            (machine("1", true, "b"), Outcome::Failed("b".to_owned())),
            (machine("1", true, &format!("failed: {NOT_PACKAGED}")), Outcome::ByHand),
        ] {
            assert_eq!(outcome(&node, "2", Some(&before)), wanted, "{node}");
        }
    }

    #[test]
    fn only_machines_that_can_hear_it_are_asked() {
        let nodes = [
            machine("", false, ""),
            machine("2", true, ""),
            machine("1", false, ""),
            machine("1", true, "the upgrade to 2 failed: a"),
            machine("1", true, ""),
            machine("0.1.0+c0c0e04", true, ""),
        ];
        assert_eq!(due(nodes.to_vec(), "2", false).len(), 1);
        assert_eq!(due(nodes.to_vec(), "2", true).len(), 2);
    }
}
