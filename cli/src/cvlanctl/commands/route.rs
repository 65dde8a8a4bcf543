//! `cvlanctl route …`: manages subnet routes and exit nodes.

use crate::Global;
use crate::api::client::{Client, LIST_MAX, encoded, segment};
use crate::api::target::{find, find_exact, grant_target};
use crate::commands::consequences::Consequences;
use crate::commands::node::device_config::warn_after_route_change;
use crate::commands::tenant::Filter;
use crate::commands::{cvlan, node};
use crate::complete::{cvlans, nodes, targets};
use crate::failure::Failure;
use crate::output::print::{Column, Names, Noun, print_message, text, time, with_fault};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Route subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
Machine nas in CVLAN office is attached to 192.168.1.0/24. This makes it a subnet router for all \
machines in office:
  cvlanctl route add 192.168.1.0/24 --via nas
Add a second subnet router for failover while nas is offline:
  cvlanctl route add 192.168.1.0/24 --via nas-2

If two offices use the same range, publish each under its own prefix of the same size. Its router \
translates 1:1, so 192.168.1.77 in Berlin is 10.201.1.77 for machines, access rules and DNS records:
  cvlanctl route add 192.168.1.0/24 --via berlin --as 10.201.1.0/24
  cvlanctl route add 192.168.1.0/24 --via paris --as 10.202.1.0/24
A gateway whose vrouter runs with VPP can route to VPP's own networks, if a superadmin adds the \
route: --via gateway.

Hosts in the subnet can only reply to machines. With --inbound they can also initiate connections.

A default route makes gw an exit node, through which machines and devices may send their internet \
traffic:
  cvlanctl route add 0.0.0.0/0 --via gw  and ::/0 for IPv6
No node uses it automatically. On a machine, its user runs:
  cvlancli exit gw
For a phone or another device without the agent, run:
  cvlanctl node update phone --exit gw")]
pub enum Verb {
    /// Add a route to a subnet behind a machine, for all machines of its CVLAN
    #[command(group = clap::ArgGroup::new("change").multiple(true))]
    Add {
        /// The subnet: 192.168.1.0/24, fd00:1:2:3::/64; use 0.0.0.0/0 and ::/0 for an exit node
        #[arg(value_name = "PREFIX")]
        prefix: String,
        /// The machine that acts as subnet router; it must run cvlan-ctrl
        #[arg(long, value_name = "NODE", add = nodes())]
        via: String,
        #[command(flatten)]
        how: RouteOptions,
    },
    /// List the routes of a tenant, and which subnet routers are active
    List {
        #[command(flatten)]
        filter: Filter,
        /// Show only routes of this CVLAN
        #[arg(long, value_name = "CVLAN", add = cvlans())]
        cvlan: Option<String>,
    },
    /// Show all fields of one route
    Get(RouteSelector),
    /// Change a route's subnet router, forwarding options or description
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        which: RouteSelector,
        /// The new subnet router
        #[arg(long, value_name = "NODE", group = "change", add = nodes())]
        new_via: Option<String>,
        #[command(flatten)]
        how: RouteOptions,
    },
    /// Approve a subnet that a machine advertises, making it reachable from its CVLAN
    #[command(after_help = "\
A machine advertises a subnet with `cvlan-ctrl --offer-route 192.168.1.0/24`. `cvlanctl route \
list` shows it with the state offered. The route is removed when the machine stops advertising \
the subnet. To reject an advertised route, delete it.")]
    Approve {
        /// The subnet
        #[arg(value_name = "PREFIX", add = targets())]
        prefix: String,
        /// The machine that advertises it
        #[arg(long, value_name = "NODE", add = nodes())]
        via: String,
        /// Publish the subnet under this prefix of the same size, if another site uses the same range
        #[arg(long = "as", value_name = "PREFIX")]
        published: Option<String>,
    },
    /// Delete a route; its subnet becomes unreachable unless another machine routes to it
    Delete {
        #[command(flatten)]
        which: RouteSelector,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// Identifies one route.
#[derive(Args)]
pub struct RouteSelector {
    /// Prefix or id of the route
    #[arg(value_name = "PREFIX", add = targets())]
    target: String,
    /// The route's machine, if several have a route to this subnet
    #[arg(long, value_name = "NODE", add = nodes())]
    via: Option<String>,
}

/// Forwarding options of a route.
#[derive(Args)]
pub struct RouteOptions {
    /// Publish the subnet under this prefix of the same size, translated 1:1 by its router. The
    /// subnet's own prefix ends the translation
    #[arg(long = "as", value_name = "PREFIX", group = "change")]
    published: Option<String>,
    /// Masquerade (SNAT) packets with the machine's address in the subnet. If false, the subnet
    /// needs a return route to the CVLAN [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    masquerade: Option<bool>,
    /// Let hosts in the subnet initiate connections to machines of the CVLAN. This requires a route
    /// from the subnet to the CVLAN [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    inbound: Option<bool>,
    /// Description of the subnet; "" removes it
    #[arg(long, value_name = "TEXT", group = "change")]
    description: Option<String>,
}

impl RouteOptions {
    /// Converts the options to request fields.
    fn fields(self) -> Map<String, Value> {
        let masquerade = self.masquerade.map(|masquerade| ("masquerade", masquerade.into()));
        let inbound = self.inbound.map(|inbound| ("inbound", inbound.into()));
        let description = self.description.map(|text| ("description", text.into()));
        let prefix = self.published.map(|prefix| ("prefix", prefix.into()));
        let given = masquerade.into_iter().chain(prefix).chain(inbound).chain(description);
        given.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Table layout of routes.
pub const NOUN: Noun = Noun {
    name: "route",
    path: "routes",
    key: "prefix",
    columns: &[
        Column { name: "prefix", wide: false, value: |i, _| text(i, "prefix") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "via", wide: false, value: |i, _| router_text(i) },
        Column {
            name: "state",
            wide: false,
            value: |i, _| with_fault(&text(i, "state"), fault(i)),
        },
        Column { name: "masquerade", wide: false, value: |i, _| text(i, "masquerade") },
        Column { name: "description", wide: false, value: |i, _| text(i, "description") },
        Column { name: "fault", wide: true, value: |i, _| text(fault(i), "detail") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "inbound", wide: true, value: |i, _| text(i, "inbound") },
    ],
};

/// The router, with the subnet that it translates to.
fn router_text(route: &Value) -> String {
    match text(route, "localPrefix").as_str() {
        "" => text(route, "via"),
        local => format!("{} ({local})", text(route, "via")),
    }
}

fn print_hint(route: &Value) {
    let hint = text(route, "hint");
    if !hint.is_empty() {
        print_message(&format!("hint: {hint}"));
    }
}

/// An exit node usually has a default route for each IP family.
async fn warn_of_other_default_route(client: &mut Client, tenant_path: &str, deleted: &Value) {
    let target = match text(deleted, "prefix").as_str() {
        "0.0.0.0/0" => "::/0",
        "::/0" => "0.0.0.0/0",
        _ => return,
    };
    let other = RouteSelector { target: target.to_owned(), via: Some(text(deleted, "viaId")) };
    if other.find(client, tenant_path).await.is_ok() {
        let via = text(deleted, "via");
        print_message(&format!(
            "note: {via} still has a route to {target}; to delete it: cvlanctl route delete {target} --via {via}"
        ));
    }
}

fn fault(route: &Value) -> &Value {
    route.get("fault").unwrap_or(&Value::Null)
}

impl RouteSelector {
    async fn find(self, client: &mut Client, tenant_path: &str) -> Result<Value, Failure> {
        let Some(via) = self.via else {
            let found = find_exact(client, &NOUN, tenant_path, &self.target).await;
            return found.map_err(|failure| match failure.code.as_str() {
                "name_ambiguous" => failure.hint("also specify its machine: --via NODE"),
                _ => failure,
            });
        };
        let machine = find(client, &node::NOUN, tenant_path, &via).await?;
        let path = format!("{tenant_path}/routes?q={}", encoded(&self.target));
        let mut routes = client.list(&path, LIST_MAX).await?;
        routes.retain(|route| {
            let is_named = ["prefix", "localPrefix", "id"]
                .map(|field| text(route, field))
                .contains(&self.target);
            is_named && text(route, "viaId") == text(&machine, "id")
        });
        routes.pop().ok_or_else(|| {
            let detail = format!("route to {} via {via} not found", self.target);
            Failure::new("route_not_found", detail).hint("list routes with `cvlanctl route list`")
        })
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate the column selection before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        let tenant_path = client.tenant_path(global).await?;
        match self {
            Self::Add { prefix, via, how } => {
                let machine = find_exact(&mut client, &node::NOUN, &tenant_path, &via).await?;
                let mut body = how.fields();
                let field = if body.contains_key("prefix") { "localPrefix" } else { "prefix" };
                body.insert(field.to_owned(), prefix.into());
                body.insert("via".to_owned(), grant_target(&machine, &via).into());
                let path = format!("{tenant_path}/routes");
                let route = client.post(&path, Some(Value::Object(body))).await?;
                let detail = text(fault(&route), "detail");
                if !detail.is_empty() {
                    print_message(&format!(
                        "warning: this machine cannot forward packets to the subnet: {detail}"
                    ));
                }
                warn_after_route_change(&mut client, &tenant_path, &route).await;
                print_hint(&route);
                NOUN.row(global, &route, &none)
            }
            Self::List { filter, cvlan } => {
                let cvlan = cvlan::id(&mut client, &tenant_path, cvlan).await?;
                let query = filter.query(&[("cvlan", cvlan.as_deref())]);
                let routes =
                    client.list(&format!("{tenant_path}/routes{query}"), filter.limit).await?;
                let mut shown = BTreeSet::new();
                routes.iter().filter(|it| shown.insert(text(it, "hint"))).for_each(print_hint);
                NOUN.list(global, routes, &none)
            }
            Self::Get(which) => {
                let route = which.find(&mut client, &tenant_path).await?;
                print_hint(&route);
                NOUN.print_details(global, &route, &none)
            }
            Self::Update { which, new_via, how } => {
                let path = path(&tenant_path, &which.find(&mut client, &tenant_path).await?)?;
                let mut body = how.fields();
                if let Some(via) = new_via {
                    let machine = find_exact(&mut client, &node::NOUN, &tenant_path, &via).await?;
                    body.insert("via".to_owned(), grant_target(&machine, &via).into());
                }
                let route = client.patch(&path, json!(body)).await?;
                if body.contains_key("prefix") {
                    warn_after_route_change(&mut client, &tenant_path, &route).await;
                }
                print_hint(&route);
                NOUN.row(global, &route, &none)
            }
            Self::Approve { prefix, via, published } => {
                let which = RouteSelector { target: prefix, via: Some(via) };
                let path = path(&tenant_path, &which.find(&mut client, &tenant_path).await?)?;
                let body = match published {
                    Some(prefix) => json!({"approved": true, "prefix": prefix}),
                    None => json!({"approved": true}),
                };
                let route = client.patch(&path, body).await?;
                warn_after_route_change(&mut client, &tenant_path, &route).await;
                print_hint(&route);
                NOUN.row(global, &route, &none)
            }
            Self::Delete { which, yes } => {
                let route = which.find(&mut client, &tenant_path).await?;
                let name = format!("{} via {}", text(&route, "prefix"), text(&route, "via"));
                Consequences::of(&mut client, &path(&tenant_path, &route)?).await?.warn();
                confirm(&format!("delete the route to {name}"), yes)?;
                client.delete(&path(&tenant_path, &route)?).await?;
                print_message(&format!("deleted the route to {name}"));
                warn_of_other_default_route(&mut client, &tenant_path, &route).await;
                Ok(())
            }
        }
    }
}

fn path(tenant_path: &str, route: &Value) -> Result<String, Failure> {
    Ok(format!("{tenant_path}/routes/{}", segment(&text(route, "id"))?))
}
