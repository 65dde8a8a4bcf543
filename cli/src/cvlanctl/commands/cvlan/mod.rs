//! `cvlanctl cvlan …`

pub mod routes;

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::rollback_timer::several_writes;
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete};
use crate::commands::consequences::Consequences;
use crate::commands::listing::Listing;
use crate::commands::tenant::Filter;
use crate::failure::Failure;
use crate::output::print::{Column, Format, Names, Noun, number, print_message, text, time};
use crate::output::prompt::confirm;
use clap::Subcommand;
use cvlan_core::name::plural;
use cvlan_core::net::address::network_parse;
use cvlan_core::net::scope::AddressScope;
use cvlan_proto::v1::CvlanCreateRequest;
use cvlan_proto::v1::CvlanUpdateRequest;
use serde_json::{Value, json};

/// Maximum number of passes that delete a CVLAN's nodes. Machines may enrol during a pass.
const ROUNDS_MAX: usize = 3;

#[derive(Subcommand)]
pub enum Verb {
    /// Create a CVLAN: cvlanctl cvlan create office --ipv4 10.20.0.0/24 --ipv6 auto
    Create {
        /// Name of the CVLAN, unique in its tenant: a-z, 0-9 and -
        name: String,
        /// IPv4 range [default: the next free private /24]
        #[arg(long, value_name = "CIDR")]
        ipv4: Option<String>,
        /// IPv6 range, or auto for a new private /64 (RFC 4193) [default: no IPv6]
        #[arg(long, value_name = "CIDR|auto")]
        ipv6: Option<String>,
        /// Let the stock Tailscale apps join (preview); the default range then comes from 100.64.0.0/10
        #[arg(long)]
        apps: bool,
        /// Accept ranges outside 100.64.0.0/10 and fd7a:115c:a1e0::/48, which Tailscale apps do not fully support
        #[arg(long, requires = "apps")]
        any_range: bool,
    },
    /// List the CVLANs of a tenant
    List(Filter),
    /// Show the details of a CVLAN
    Get(Target),
    /// Let users add their own nodes to a CVLAN, require approval of new nodes, or accept Tailscale apps
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    #[command(after_help = "\
Examples:
  cvlanctl cvlan update office --self-service on --approval users
  cvlanctl cvlan update servers --approval all

Self-service and approval do not affect existing nodes. Nodes that await approval still need it.")]
    Update {
        #[command(flatten)]
        target: Target,
        /// Whether users may add their own nodes, with `cvlancli join` or in the web UI
        #[arg(long, value_name = "on|off", group = "change", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
        self_service: Option<bool>,
        /// New nodes that need `cvlanctl node approve`: those of users, or also all that enrol with a token
        #[arg(long, value_name = "WHICH", group = "change", value_parser = ["off", "users", "all"])]
        approval: Option<String>,
        /// Whether the stock Tailscale apps may join (preview); off cuts off those that have joined
        #[arg(long, value_name = "on|off", group = "change", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
        apps: Option<bool>,
        /// Accept ranges outside 100.64.0.0/10 and fd7a:115c:a1e0::/48, which Tailscale apps do not fully support
        #[arg(long, requires = "apps")]
        any_range: bool,
        /// Whether the Tailscale apps of one user may send each other files; no access rule stops a file
        #[arg(long, value_name = "on|off", group = "change", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
        taildrop: Option<bool>,
    },
    /// Rename a CVLAN
    Rename {
        #[command(flatten)]
        target: Target,
        /// New name of the CVLAN
        name: String,
    },
    /// Delete a CVLAN; it must be empty unless you pass --with-nodes
    Delete {
        #[command(flatten)]
        delete: DeleteArgs,
        /// Also delete the nodes of the CVLAN
        #[arg(long)]
        with_nodes: bool,
    },
}

/// Table columns of a CVLAN.
pub const NOUN: Noun = Noun {
    name: "cvlan",
    path: "cvlans",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "ipv4", wide: false, value: |i, _| text(i, "ipv4Cidr") },
        Column { name: "ipv6", wide: false, value: |i, _| text(i, "ipv6Cidr") },
        Column { name: "nodes", wide: false, value: |i, _| number(i, "nodeCount").to_string() },
        Column { name: "created", wide: false, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column {
            name: "self-service",
            wide: true,
            value: |i, _| if i.get("selfService").is_some() { "on" } else { "" }.to_owned(),
        },
        Column { name: "approval", wide: true, value: |i, _| text(i, "approval") },
        Column {
            name: "apps",
            wide: true,
            value: |i, _| if i.get("apps").is_some() { "on" } else { "" }.to_owned(),
        },
        Column {
            name: "taildrop",
            wide: true,
            value: |i, _| if i.get("taildrop").is_some() { "on" } else { "" }.to_owned(),
        },
    ],
};

/// Fetches the names of the tenant's CVLANs, if the output format shows them.
pub async fn names(
    client: &mut Client,
    global: &Global,
    tenant_path: &str,
) -> Result<Names, Failure> {
    if global.output == Format::Name {
        return Ok(Names::default());
    }
    Ok(Names::from_items(&client.list(&format!("{tenant_path}/cvlans"), LIST_MAX).await?))
}

/// Maps the CVLAN id of `item` to the name given on the command line, unless that was an id.
pub fn names_for_item(item: &Value, given: &str) -> Names {
    let id = text(item, "cvlanId");
    if given == id { Names::default() } else { Names::single(id, given.to_owned()) }
}

/// Adds the name of its CVLAN to each item.
pub fn add_names(items: Vec<Value>, names: &Names) -> Vec<Value> {
    items.into_iter().map(|item| add_name(item, names)).collect()
}

/// Adds the CVLAN's name as `cvlan`, like routes, gateways and sites, and as `cvlanName` for
/// compatibility with the first release.
pub fn add_name(mut item: Value, names: &Names) -> Value {
    let name = names.get(&text(&item, "cvlanId")).map(str::to_owned);
    if let (Value::Object(fields), Some(name)) = (&mut item, name) {
        for field in ["cvlan", "cvlanName"] {
            fields.insert(field.to_owned(), name.as_str().into());
        }
    }
    item
}

/// Resolves the CVLAN of a filter to its id.
pub async fn id(
    client: &mut Client,
    tenant_path: &str,
    cvlan: Option<String>,
) -> Result<Option<String>, Failure> {
    match cvlan {
        Some(cvlan) => Ok(Some(text(&find(client, &NOUN, tenant_path, &cvlan).await?, "id"))),
        None => Ok(None),
    }
}

/// Replaces a failed CVLAN lookup with an error that names the missing CVLAN.
pub async fn explain_failure(
    client: &mut Client,
    tenant_path: &str,
    cvlan: &str,
    failure: Failure,
) -> Failure {
    if !failure.is_unresolved(&NOUN.code()) {
        return failure;
    }
    find_exact(client, &NOUN, tenant_path, cvlan).await.err().unwrap_or(failure)
}

/// Warns if the range is public address space.
fn warn_if_public(cidr: &str) {
    let is_public = network_parse(cidr)
        .is_some_and(|range| AddressScope::of_range(&range) == AddressScope::Internet);
    if is_public {
        print_message(&format!(
            "warning: {cidr} is a public range: machines in this CVLAN cannot reach internet \
             hosts in that range. Private ranges are 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 \
             and fd00::/8"
        ));
    }
}

async fn delete(
    mut client: Client,
    tenant_path: &str,
    DeleteArgs { target, yes }: DeleteArgs,
    with_nodes: bool,
) -> Result<(), Failure> {
    let item = find_for_delete(&mut client, &NOUN, tenant_path, &target, yes).await?;
    let (name, id) = (NOUN.name_of(&item), segment(&text(&item, "id"))?);
    let nodes_path = format!("{tenant_path}/nodes?cvlan={id}");
    let mut nodes = if with_nodes { client.list(&nodes_path, LIST_MAX).await? } else { Vec::new() };
    if client.confirm_within.is_some() && !nodes.is_empty() {
        return Err(several_writes("--with-nodes deletes each node separately")
            .hint("delete the nodes first, with `cvlanctl node delete`"));
    }
    let nodes_suffix = if with_nodes {
        format!(" and its {}", plural(nodes.len(), "node"))
    } else {
        String::new()
    };
    // Without --with-nodes the controller refuses to delete a CVLAN that has nodes.
    let consequences = match with_nodes || number(&item, "nodeCount") == 0 {
        true => Consequences::of(&mut client, &format!("{tenant_path}/cvlans/{id}")).await?,
        false => Consequences::default(),
    };
    consequences.warn();
    confirm(&format!("delete CVLAN {name} ({}){nodes_suffix}", text(&item, "ipv4Cidr")), yes)?;
    let mut deleted = 0;
    // Round 0 deletes no node, so that none is lost if the controller refuses to delete the CVLAN.
    for round in 0.. {
        for node in nodes.iter().filter(|_| round > 0) {
            let is_gateway = node.get("gateway").and_then(Value::as_bool).unwrap_or_default();
            let path = match is_gateway {
                true => format!("{tenant_path}/cvlans/{id}/gateway"),
                false => format!("{tenant_path}/nodes/{}", segment(&text(node, "id"))?),
            };
            match client.delete(&path).await {
                Ok(()) => deleted += 1,
                Err(failure)
                    if ["node_not_found", "gateway_not_found"].contains(&&*failure.code) => {}
                Err(failure) => {
                    return Err(failure.hint(format!(
                        "{name} still exists; {} already deleted",
                        plural(deleted, "node")
                    )));
                }
            }
        }
        match client.delete(&format!("{tenant_path}/cvlans/{id}")).await {
            Ok(()) => break,
            Err(failure) if failure.code != "cvlan_not_empty" => return Err(failure),
            Err(failure) if !with_nodes => {
                return Err(failure.hint("add --with-nodes to delete them as well"));
            }
            Err(_) if round == 0 && !nodes.is_empty() => {}
            Err(failure) if round == ROUNDS_MAX => return Err(failure),
            Err(_) => nodes = client.list(&nodes_path, LIST_MAX).await?,
        }
    }
    let nodes = if with_nodes { plural(deleted, "node") } else { String::new() };
    print_message(&format!("deleted CVLAN {name}{}", consequences.summary_suffix(&nodes)));
    Ok(())
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        let tenant_path = client.tenant_path(global).await?;
        match self {
            Self::Create { name, ipv4, ipv6, apps, any_range } => {
                let (ipv4, ipv6) = (ipv4.unwrap_or_default(), ipv6.unwrap_or_default());
                [&ipv4, &ipv6].into_iter().for_each(|cidr| warn_if_public(cidr));
                let body = json!(CvlanCreateRequest {
                    name,
                    ipv4_cidr: ipv4,
                    ipv6_cidr: ipv6,
                    apps: apps.then_some(true),
                    any_range: any_range.then_some(true)
                });
                NOUN.row(
                    global,
                    &client.post(&format!("{tenant_path}/cvlans"), Some(body)).await?,
                    &none,
                )
            }
            Self::List(filter) => {
                let items = Listing {
                    path: format!("{tenant_path}/cvlans"),
                    filter,
                    params: &[],
                    client_sort_keys: &[("ipv4", "ipv4Cidr"), ("ipv6", "ipv6Cidr")],
                    tags: &[],
                };
                NOUN.list(global, items.fetch(&mut client).await?, &none)
            }
            Self::Get(Target { target }) => NOUN.print_details(
                global,
                &find(&mut client, &NOUN, &tenant_path, &target).await?,
                &none,
            ),
            Self::Update { target, self_service, approval, apps, any_range, taildrop } => {
                let id = text(
                    &find_exact(&mut client, &NOUN, &tenant_path, &target.target).await?,
                    "id",
                );
                let request = CvlanUpdateRequest {
                    name: None,
                    self_service,
                    approval,
                    apps,
                    taildrop,
                    any_range: any_range.then_some(true),
                };
                let path = format!("{tenant_path}/cvlans/{}", segment(&id)?);
                NOUN.print_details(global, &client.patch(&path, json!(request)).await?, &none)
            }
            Self::Rename { target, name } => {
                let id = text(
                    &find_exact(&mut client, &NOUN, &tenant_path, &target.target).await?,
                    "id",
                );
                let renamed = client
                    .patch(
                        &format!("{tenant_path}/cvlans/{}", segment(&id)?),
                        json!({"name": name}),
                    )
                    .await?;
                NOUN.row(global, &renamed, &none)
            }
            Self::Delete { delete: args, with_nodes } => {
                if with_nodes && global.if_revision.is_some() {
                    return Err(Failure::usage(
                        "--with-nodes and --if-revision cannot be used together",
                    ));
                }
                delete(client, &tenant_path, args, with_nodes).await
            }
        }
    }
}
