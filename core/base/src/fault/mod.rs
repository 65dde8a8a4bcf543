//! Faults as agents report them: their codes, their wire format and their limits.

mod table;

use crate::name::sanitize_text;
use cvlan_proto::v1;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::BTreeSet;

pub use crate::released_text::NOT_PACKAGED;
pub use table::*;

/// The feature of agents that report their faults.
pub const HEALTH: &str = "health";
/// The feature of agents that take their tunnel down when a stream ends with [`DUPLICATE_IDENTITY`].
pub const DUPLICATES: &str = "duplicates";
/// Maximum number of faults per node.
const FAULTS_MAX: usize = 8;
/// Maximum number of networks across a node's faults. A fault that exceeds it applies to every
/// network.
pub const NETWORKS_MAX: usize = 32;
/// Maximum size in bytes of a code and of a detail message.
const CODE_MAX: usize = 32;
pub const DETAIL_MAX: usize = 300;
/// Precedes the number in the text of a `std::io::Error`.
const ERRNO: &str = " (os error ";
/// Agents, events and snapshots encode the severity in `networks`, because released programs read it there. A warning
/// lists only this network, to which no route leads.
const WARNING_NETWORK: &str = "255.255.255.255/32";

/// Creates a fault of the table in its wire format. A major fault covers every network.
pub fn new_fault(code: &str, detail: impl Into<String>) -> v1::Fault {
    let networks: &[&str] = match FaultKind::find(code).map(|kind| kind.severity) {
        Some(Severity::Critical) => &[],
        Some(Severity::Major) => &["0.0.0.0/0", "::/0"],
        Some(Severity::Warning) | None => &[WARNING_NETWORK],
    };
    let networks = networks.iter().map(|&network| network.to_owned()).collect();
    v1::Fault { code: code.to_owned(), detail: detail.into(), networks, ..v1::Fault::default() }
}

/// Decodes the severity from the wire format. This also works for codes that this version does not know.
pub fn severity_of(networks: &[String]) -> Severity {
    match networks {
        [] => Severity::Critical,
        [only] if only == WARNING_NETWORK => Severity::Warning,
        _ => Severity::Major,
    }
}

/// Sanitises and sorts the faults that a machine reported, enforcing all limits.
pub fn faults_read(raw_faults: &[v1::Fault]) -> Vec<v1::Fault> {
    let mut budget = NETWORKS_MAX;
    let faults = raw_faults.iter().filter_map(|fault| sanitize(fault, &mut budget));
    let mut faults: Vec<_> = faults.take(FAULTS_MAX).collect();
    faults.sort_by(|a, b| (&a.code, &a.detail).cmp(&(&b.code, &b.detail)));
    faults.dedup();
    faults
}

/// Removes each ` (os error N)`, which Rust appends to the description of a system error.
pub fn errno_strip(text: &str) -> String {
    let mut parts = text.split(ERRNO);
    let mut stripped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(')').filter(|(number, _)| number.parse::<u32>().is_ok()) {
            Some((_, rest)) => stripped.push_str(rest),
            None => stripped.extend([ERRNO, part]),
        }
    }
    stripped
}

/// Sanitises one fault; `None` if it is invalid.
fn sanitize(raw: &v1::Fault, budget: &mut usize) -> Option<v1::Fault> {
    let is_code_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let mut code = raw.code.clone();
    if code.is_empty() || code.len() > CODE_MAX || !code.chars().all(is_code_char) {
        return None;
    }
    let mut detail = errno_strip(&sanitize_text(&raw.detail));
    detail.truncate(detail.floor_char_boundary(DETAIL_MAX));
    let networks = raw.networks.iter().filter_map(|net| net.parse::<IpNet>().ok());
    let mut networks: BTreeSet<IpNet> = networks.map(|net| net.trunc()).collect();
    if networks.is_empty() && !raw.networks.is_empty() {
        return None;
    }
    // The network of a warning only encodes its severity. Widening it would fail over healthy routes.
    let is_warning = severity_of(&raw.networks) == Severity::Warning;
    match budget.checked_sub(if is_warning { 0 } else { networks.len() }) {
        Some(left) => *budget = left,
        None => {
            networks = all_networks().into();
            // A refusal of the default routes would not cover the networks that they replace.
            if code == ROUTE_REFUSED {
                FORWARDING_BLOCKED.clone_into(&mut code);
            }
        }
    }
    let networks = networks.iter().map(IpNet::to_string).collect();
    let shadowed_prefix =
        raw.shadowed_prefix().parse().ok().map(|net: IpNet| net.trunc().to_string());
    Some(v1::Fault { code, detail, networks, shadowed_prefix, ..v1::Fault::default() })
}

fn all_networks() -> [IpNet; 2] {
    [IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())]
}

/// The fault of a machine that does not enforce access rules; `why` includes the remedy.
pub fn rules_unenforced(why: &str) -> v1::Fault {
    new_fault(RULES_UNENFORCED, why)
}

/// The fault of a machine that other machines can reach but devices behind the gateway cannot;
/// `why` includes the remedy.
pub fn gateway_unreached(why: &str) -> v1::Fault {
    new_fault(GATEWAY_UNREACHED, why)
}

/// The fault of a machine that failed to upgrade to the desired version; `why` gives the cause.
pub fn upgrade_failed(why: &str) -> v1::Fault {
    new_fault(UPGRADE_FAILED, why)
}

/// The fault of a node that has a clone; `detail` names the clone and the remedy. Routes stay with the node.
pub fn duplicate_identity(detail: &str) -> v1::Fault {
    new_fault(DUPLICATE_IDENTITY, detail)
}

/// The fault of a machine with IPv6 disabled.
pub fn ipv6_off() -> v1::Fault {
    new_fault(IPV6_OFF, "IPv6 is disabled on the machine")
}

/// The record of a lock in the log.
pub fn locked() -> v1::Fault {
    new_fault(LOCKED, "root has locked the machine")
}
