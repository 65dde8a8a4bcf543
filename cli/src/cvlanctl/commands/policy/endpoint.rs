//! The ends of a connection in `why`, `policy explain` and `policy who`.
//!
//! The controller evaluates one pair of endpoints. A user or a DNS record may stand for several, so the
//! commands send one query for each pair.

use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::api::resource::Resource;
use crate::commands::policy::output::subnets;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::print::{document, print_message};
use cvlan_core::dns::covering_names;
use cvlan_core::policy::subnet::parse_prefix;
use cvlan_operations::{NameList, NodeGet, NodeList, PolicyGet, UserGet};
use cvlan_proto::v1::{DnsName, Node, User};
use serde_json::{Value, json};
use std::net::IpAddr;

/// Maximum number of pairs that one command evaluates.
const PAIRS_MAX: usize = 100;

/// The endpoints that one argument stands for.
pub struct Endpoints {
    /// Node ids, addresses or selectors; at least one.
    pub values: Vec<String>,
    /// The names of the values, if the argument is a user or a DNS record. Otherwise empty.
    pub names: Vec<String>,
}

impl Endpoints {
    /// Tries a node, a subnet, a DNS record, a user, and last the prefix of a node's name.
    pub async fn find(client: &mut Client, t: &str, target: &str) -> Result<Self, Failure> {
        if let Some(name) = target.strip_prefix("user:") {
            let user = client.fetch(UserGet { t: Some(t), user: name }).await?;
            return Self::of_user(client, t, &user).await;
        }

        let found = find_node_or_subnet(client, t, target).await;
        let may_be_other = match &found {
            Ok(value) if value == target || value.starts_with("subnet:") => false,
            Err(failure) if !failure.is_unresolved("node") => false,
            _ => {
                let exact = client.fetch(NodeGet { t, node: target }).await;
                exact.is_err_and(|failure| failure.code == "node_not_found")
            }
        };
        if may_be_other {
            if let Some(record) = find_record(client, t, target).await? {
                return Self::of_record(&record);
            }
            // Not every role may read users.
            if let Ok(user) = client.fetch(UserGet { t: Some(t), user: target }).await {
                let owned = Self::of_user(client, t, &user).await;
                if owned.is_ok() || found.is_err() {
                    return owned;
                }
            }
        }

        match found {
            Ok(value) => Ok(Self { values: vec![value], names: Vec::new() }),
            Err(failure) if failure.code == "node_not_found" => {
                Err(failure
                    .hint("`cvlanctl node list`, `name list` and `user list` show the names"))
            }
            Err(failure) => Err(failure),
        }
    }

    async fn of_user(client: &mut Client, t: &str, user: &User) -> Result<Self, Failure> {
        let name = &user.name;
        let nodes = client.list(NodeList { t }.query("owner", &*user.id), LIST_MAX).await?;
        if nodes.is_empty() {
            let hint = format!(
                "assign one with `cvlanctl node update NODE --owner {name}`; `cvlanctl policy \
                 who {name} --outbound` shows what a new one may reach"
            );
            return Err(
                Failure::new("node_not_found", format!("user {name} owns no node")).hint(hint)
            );
        }

        let names: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
        print_message(&format!("user {name} owns {}", names.join(", ")));
        Ok(Self { values: nodes.iter().map(|node| node.id.clone()).collect(), names })
    }

    fn of_record(record: &DnsName) -> Result<Self, Failure> {
        let name = &record.name;
        let with_addresses = |nodes: &[String]| [nodes, &record.addresses].concat();
        let names = with_addresses(&record.nodes);
        if names.is_empty() {
            return Err(Failure::new(
                "node_not_found",
                format!("DNS record {name} has no targets"),
            )
            .hint("set them with `cvlanctl name update`"));
        }

        print_message(&format!("{name} resolves to {}", names.join(", ")));
        Ok(Self { values: with_addresses(&record.node_ids), names })
    }
}

/// The connections between two arguments.
pub struct Connections {
    /// Source and destination.
    pub pairs: Vec<[String; 2]>,
    /// True if an argument is a user or a DNS record.
    is_list: bool,
}

impl Connections {
    pub async fn find(client: &mut Client, t: &str, from: &str, to: &str) -> Result<Self, Failure> {
        let sources = Endpoints::find(client, t, from).await?;
        let destinations = Endpoints::find(client, t, to).await?;
        let count = sources.values.len() * destinations.values.len();
        if count > PAIRS_MAX {
            let detail = format!("{from} and {to} form {count} pairs; the maximum is {PAIRS_MAX}");
            return Err(Failure::usage(detail).hint("name a node, or use `cvlanctl policy who`"));
        }

        let mut pairs = Vec::with_capacity(count);
        for source in &sources.values {
            let others = destinations.values.iter().filter(|it| count == 1 || *it != source);
            pairs.extend(others.map(|destination| [source.clone(), destination.clone()]));
        }
        Ok(Self { pairs, is_list: !sources.names.is_empty() || !destinations.names.is_empty() })
    }

    /// Prints the responses as JSON or YAML. The shape does not depend on how many nodes a user has.
    pub fn print_document(&self, global: &Global, responses: &[Value]) -> Result<(), Failure> {
        match responses {
            [response] if !self.is_list => document(global.output, response),
            _ => document(global.output, &json!({ "items": responses })),
        }
    }
}

/// The record with this name, or else the closest wildcard.
async fn find_record(
    client: &mut Client,
    t: &str,
    name: &str,
) -> Result<Option<Parsed<DnsName>>, Failure> {
    for candidate in covering_names(name) {
        let list = NameList { t }.query("name", &*candidate);
        // An older controller has no records.
        let mut records = client.list(list, LIST_MAX).await.unwrap_or_default();
        if let [first, _, ..] = records.as_slice() {
            let detail = format!("several CVLANs have the DNS record {candidate}");
            return Err(Failure::new("name_ambiguous", detail)
                .hint(format!("name the CVLAN, as in {}/{candidate}", first.cvlan)));
        }
        if let Some(record) = records.pop() {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

/// Resolves an argument to a node's id. Other addresses, subnets and `internet` are left to the controller.
async fn find_node_or_subnet(
    client: &mut Client,
    t: &str,
    target: &str,
) -> Result<String, Failure> {
    if target == "internet" {
        // A node may have this name.
        let node = Node::find_exact(client, t, target).await;
        return Ok(node.map_or_else(|_| target.to_owned(), |node| node.message.id));
    }
    if target.starts_with("subnet:") {
        return Ok(target.to_owned());
    }
    if target.contains('/') && parse_prefix(target).is_some() {
        return Ok(format!("subnet:{target}"));
    }
    let name = target.strip_prefix("node:").unwrap_or(target);
    let failure = match Node::find(client, t, name).await {
        Ok(node) => return Ok(node.message.id),
        Err(failure) => failure,
    };

    // The address may be in a routed subnet.
    if failure.is_unresolved("node") && name.parse::<IpAddr>().is_ok() {
        return Ok(name.to_owned());
    }
    if failure.code == "node_not_found" {
        let policy = client.fetch(PolicyGet { t }).await.unwrap_or_default();
        if subnets(&policy).iter().any(|subnet| subnet.name == target) {
            return Ok(format!("subnet:{target}"));
        }
    }
    Err(failure)
}
