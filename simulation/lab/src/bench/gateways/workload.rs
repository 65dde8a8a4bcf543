//! The devices, rules and flows of the gateway benchmarks. Devices are numbered from 0.

use serde_json::{Value, json};

pub(super) const DEVICES: usize = 1_000;
const RULES: usize = 1_000;
const TEAMS: usize = 50;
const ROLES: usize = 19;
const ENVIRONMENTS: usize = 3;
const CLIENT_PORT: u16 = 40_000;

/// One direction of a UDP conversation. Each end is a device and a port.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flow {
    pub from: (usize, u16),
    pub to: (usize, u16),
}

impl Flow {
    /// The flow that the last rule of [`policy`] allows.
    pub fn probe(port: u16) -> Self {
        Self { from: (0, CLIENT_PORT), to: (1, port) }
    }
}

/// Each device sends to one of 100 servers, by that server's own rule, and gets replies. Consecutive flows have different
/// senders and different receivers, so neither GRO nor GSO applies.
pub(super) fn flows() -> Vec<Flow> {
    let requests = (0..DEVICES).map(|client| {
        let other_half = if client < DEVICES / 2 { DEVICES / 2 } else { 0 };
        let server = other_half + client % TEAMS * 10 + 4;
        Flow { from: (client, CLIENT_PORT), to: (server, 5000 + server as u16) }
    });
    requests.clone().chain(requests.map(|flow| Flow { from: flow.to, to: flow.from })).collect()
}

/// No two of 1,000 devices have the same tags, and neighbouring addresses share none.
pub(super) fn node(n: usize, public_key: &str) -> Value {
    let kinds = [("team", TEAMS), ("role", ROLES), ("env", ENVIRONMENTS)];
    let tags = kinds.map(|(kind, count)| format!("{kind}{}", n % count));
    json!({"cvlan": "net", "name": format!("p{n}"), "wgPublicKey": public_key, "tags": tags})
}

/// A mix of denies, port ranges, and rules for single devices, teams and all nodes.
fn rule(n: usize) -> Value {
    let team = format!("tag:team{}", n / 10 % TEAMS);
    let servers = format!("tag:role{}+tag:env{}", n % ROLES, n % ENVIRONMENTS);
    let node = format!("node:p{n}");
    let port = format!("tcp/{}", 1000 + n);
    let range = format!("udp/{}-{}", 5000 + n, 5005 + n);
    let (effect, ports, from, to): (&str, &str, &str, &str) = match n % 10 {
        0 => ("deny", "tcp/22", &team, &servers),
        1 => ("allow", "tcp/22", &team, &servers),
        2 => ("allow", "all", &node, &servers),
        3 => ("allow", "tcp/443", "any", &node),
        4 => ("allow", &range, &team, &node),
        5 | 6 => ("allow", &port, &team, &node),
        _ => ("allow", &port, &team, &servers),
    };
    json!({"name": format!("r{n}"), effect: [ports], "from": [from], "to": [to]})
}

/// The last rule opens TCP and this UDP port from the team of `p0` to the team of `p1`.
pub(super) fn policy(port: u16) -> Value {
    let ports = ["tcp".to_owned(), format!("udp/{port}")];
    let probes =
        json!({"name": "probes", "allow": ports, "from": ["tag:team0"], "to": ["tag:team1"]});
    json!({"rules": (1..RULES).map(rule).chain([probes]).collect::<Value>()})
}
