//! Why one machine does not reach another: all that a connection between the two goes through, in order, and what to do
//! where it is broken.
//!
//! ```text
//!  sender ─► rules ─► way ─► receiver ─► network behind it ─► program
//! ```

use crate::base::problem::Problem;
use crate::service::destination::Destination;
use crate::service::device_config::{Finding, check_connection};
use crate::service::list::Params;
use crate::service::{App, Caller, Output, node, policy};
use cvlan_core::State;
use cvlan_core::fault::GATEWAY_UNREACHED;
use cvlan_core::node::Node;
use cvlan_core::state::{Reached, Route, Status, TenantState};
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::net::IpAddr;
use std::sync::Arc;

const OK: &str = "ok";
const BROKEN: &str = "broken";
const UNKNOWN: &str = "unknown";

/// A link without its kind.
struct Found {
    state: &'static str,
    text: String,
    remedy: String,
}

fn ok(text: impl Into<String>) -> Found {
    Found { state: OK, text: text.into(), remedy: String::new() }
}

fn unknown(text: impl Into<String>) -> Found {
    Found { state: UNKNOWN, text: text.into(), remedy: String::new() }
}

fn broken(text: impl Into<String>, remedy: impl Into<String>) -> Found {
    Found { state: BROKEN, text: text.into(), remedy: remedy.into() }
}

/// The chain between the machines that the parameters `from` and `to` name.
pub fn get(
    app: &App,
    caller: &Caller,
    head: &Arc<Head<State>>,
    home: &TenantState,
    params: &Params,
) -> Result<Output<v1::Chain>, Problem> {
    let answer = policy::explain(caller, head, home, params)?;
    let from = node::find(home, params.get("from").unwrap_or_default())?;
    let reached = Destination::find(home, from, params.get("to").unwrap_or_default())?;
    let to = reached.node;
    let (state, explained) = (&head.machine, answer.body);
    let links = [
        Some(("sender", end(state, home, from))),
        check_connection(state, home, from, (to, reached.behind.map(|(address, _)| address)))
            .map(|found| ("config", config(found))),
        // Rules are about active machines of one CVLAN.
        ([from, to].iter().all(|node| node.status == Status::Active) && from.cvlan == to.cvlan)
            .then(|| ("rules", rules(&explained, from, to))),
        Some(("way", way(app, state, home, from, to))),
        Some(("receiver", end(state, home, to))),
        check_connection(state, home, to, (from, None))
            .map(|found| ("receiver_config", config(found))),
        reached.behind.map(|(address, route)| ("network", network(home, to, address, route))),
        Some(("program", program(&reached.name()))),
    ];
    let link = |(kind, found): (&str, Found)| v1::ChainLink {
        kind: kind.to_owned(),
        state: found.state.to_owned(),
        text: found.text,
        remedy: found.remedy,
    };
    let links: Vec<_> = links.into_iter().flatten().map(link).collect();
    let passes = links.iter().all(|link| link.state != BROKEN);
    let (one, other, ports) = (&from.name, reached.name(), ports(&explained.asked));
    let summary = match passes {
        true => format!("nothing that the controller knows of keeps {one} from {other}{ports}"),
        false => format!("{one} does not reach {other}{ports}"),
    };
    let v1::PolicyExplanation { from, to, asked, .. } = explained;
    Ok(Output::read(head, v1::Chain { from, to, asked, passes, summary, links }))
}

fn ports(asked: &str) -> String {
    if asked == "all" { String::new() } else { format!(" on {asked}") }
}

/// The machine at one end.
fn end(state: &State, home: &TenantState, node: &Node) -> Found {
    let name = &node.name;
    if node.status == Status::Disabled {
        return broken(
            format!("{name} is disabled"),
            format!("let it in again: `cvlanctl node enable {name}`"),
        );
    }
    if node.enrolment.is_none() && node.reached != Reached::AsGateway {
        let device = state.device_presence(home, node);
        return match (device.is_known, device.online) {
            (true, true) => ok(format!("{name} is connected to the gateway")),
            (true, false) => broken(
                format!("{name} is not connected to the gateway"),
                format!("switch on its tunnel in WireGuard's app on {name}"),
            ),
            (false, _) => unknown(format!("{name} has no agent that says how it is")),
        };
    }
    match home.fault_of(node.id) {
        Some(fault) => broken(format!("{name}: {}", fault.code.replace('_', " ")), fault.detail),
        None => ok(format!("{name} is connected to a controller")),
    }
}

/// The WireGuard file of a device at one end.
fn config(Finding { blocks, text, remedy }: Finding) -> Found {
    Found { state: if blocks { BROKEN } else { UNKNOWN }, text, remedy }
}

fn rules(explained: &v1::PolicyExplanation, from: &Node, to: &Node) -> Found {
    let names: Vec<&str> = explained.rules.iter().map(|rule| rule.name.as_str()).collect();
    let named = match &names[..] {
        [] => String::new(),
        [name] => format!("rule {name}"),
        names => format!("rules {}", names.join(", ")),
    };
    match explained.verdict.as_str() {
        "allow" => ok(format!("open, by {named}")),
        // All ports are seldom meant.
        "partly" if explained.asked == "all" => {
            ok(format!("only these ports are open: {}, by {named}", explained.open))
        }
        "partly" => broken(
            format!("closed in part, by {named}; open: {}", explained.open),
            "open the rest with `cvlanctl policy allow`, or change the rule on the page Access",
        ),
        _ if names.is_empty() => {
            // As the command takes it.
            let asked = explained.asked.replace(", ", ",");
            let port = if asked == "all" { "PORT" } else { &asked };
            let command =
                format!("cvlanctl policy allow node:{} node:{} {port}", from.name, to.name);
            broken("no rule opens it", format!("add a rule: `{command}`"))
        }
        _ => {
            let remedy = "change the rule, or name an exception in it, with `cvlanctl policy apply` or on the page Access";
            broken(format!("closed, by {named}"), remedy)
        }
    }
}

/// The way between the two machines.
fn way(app: &App, state: &State, home: &TenantState, from: &Node, to: &Node) -> Found {
    if from.cvlan != to.cvlan {
        let remedy = "let one of them join the other's CVLAN";
        return broken("they are in different CVLANs, which nothing connects", remedy);
    }
    let ends = [from, to];
    if ends.iter().any(|node| node.reached == Reached::ThroughGateway) {
        return through_gateway(state, home, ends);
    }
    let silent = |a: &Node, b: &Node| {
        let health = app.streams.health(a.id)?;
        let is_silent = health.unreached.iter().any(|name| **name == *b.name);
        // The report of a machine that reaches no peer at all proves nothing.
        (is_silent || health.direct + health.relayed > 0).then_some(is_silent)
    };
    let (name, other) = (&from.name, &to.name);
    match [silent(from, to), silent(to, from)] {
        [Some(true), _] => broken(
            format!("{name} gets no answer from {other}, which is connected, too"),
            format!("`cvlancli peers` on {name} says why"),
        ),
        [_, Some(true)] => broken(
            format!("{other} gets no answer from {name}, which is connected, too"),
            format!("`cvlancli peers` on {other} says why"),
        ),
        [None, None] => unknown("neither tells this controller how it reaches the other"),
        _ => ok("packets go straight, or through a relay"),
    }
}

/// A phone, or another plain device, is at one end at least.
fn through_gateway(state: &State, home: &TenantState, ends: [&Node; 2]) -> Found {
    let gateway = ends.first().and_then(|node| home.gateways.get(&node.cvlan));
    let Some(gateway) = gateway.map(|gateway| gateway.to_proto(state)) else {
        let remedy = "make one with `cvlanctl gateway set`";
        return broken("the CVLAN has no gateway for devices", remedy);
    };
    if let Some(fault) = gateway.fault {
        return broken("the gateway does not work", fault.detail);
    }
    let cut_off = ends.iter().flat_map(|node| home.faults(node.id));
    match cut_off.into_iter().find(|fault| *fault.code == *GATEWAY_UNREACHED) {
        Some(fault) => broken("the gateway gets no answer there", &*fault.detail),
        None => ok(format!("packets go through the gateway on {}", gateway.active)),
    }
}

/// The way from a machine to an address behind it.
fn network(home: &TenantState, to: &Node, address: IpAddr, route: &Route) -> Found {
    let (name, shown) = (&to.name, route.to_proto(home));
    let prefix = &shown.prefix;
    match (shown.state.as_str(), shown.fault) {
        (_, Some(fault)) => broken(
            format!("{name} does not get into {prefix}: {}", fault.code.replace('_', " ")),
            fault.detail,
        ),
        ("disabled", None) => broken(
            format!("{address} is behind {name}, which is disabled"),
            format!("let it in again: `cvlanctl node enable {name}`"),
        ),
        _ => ok(format!("{address} is behind {name}, by the route to {prefix}")),
    }
}

fn program(name: &str) -> Found {
    unknown(format!(
        "a program on {name} has to listen, and the firewall there to let the packets in"
    ))
}
