//! `cvlanctl route …`: manages subnet routes and exit nodes.

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::api::resource::{Resource, resource};
use crate::commands::consequences::Consequences;
use crate::commands::cvlan;
use crate::commands::node::device_config::warn_after_route_change;
use crate::commands::node::selection::grant_target;
use crate::commands::tenant::Filter;
use crate::complete::{cvlans, nodes, targets};
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::{print_message, with_fault};
use clap::{Args, Subcommand};
use cvlan_operations::{RouteConsequenceList, RouteCreate, RouteDelete, RouteList, RouteUpdate};
use cvlan_proto::v1::{Node, Route, RouteCreateRequest, RouteUpdateRequest};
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
        /// Let nodes reach the subnet under this other prefix of the same size (1:1 NAT); use it if two subnets
        /// have the same range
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
    /// Let nodes reach the subnet under this other prefix of the same size (1:1 NAT on its router). To turn that
    /// off, give the subnet's real prefix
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
    fn create_request(self, subnet: String, via: String) -> RouteCreateRequest {
        let Self { published, masquerade, inbound, description } = self;
        let local_prefix = published.is_some().then(|| subnet.clone());
        let prefix = published.unwrap_or(subnet);
        let description = description.unwrap_or_default();
        RouteCreateRequest { prefix, via, masquerade, description, inbound, local_prefix }
    }

    fn update_request(self) -> RouteUpdateRequest {
        let Self { published: prefix, masquerade, inbound, description } = self;
        RouteUpdateRequest { prefix, masquerade, inbound, description, ..Default::default() }
    }
}

/// Table layout of routes.
pub const NOUN: Noun<Route> = Noun {
    plural: "routes",
    key: |route| route.prefix.clone(),
    columns: columns! { |route|
        "prefix": route.prefix,
        "cvlan": route.cvlan,
        "via": router_text(route),
        "state": with_fault(&route.state, route.fault.as_ref()),
        "masquerade": route.masquerade,
        "description": route.description,
        "fault" wide: fault_detail(route),
        "created" wide: route.created_at,
        "updated" wide: route.updated_at,
        "revision" wide: route.revision,
        "id" wide: route.id,
        // An older controller lacks it.
        "inbound" wide: route.json.get("inbound").map(|_| route.inbound),
    },
};

resource!(Route, "route", RouteList, RouteGet);

/// The router, with the subnet that it translates to.
fn router_text(route: &Route) -> String {
    match route.local_prefix() {
        "" => route.via.clone(),
        local => format!("{} ({local})", route.via),
    }
}

fn print_hint(route: &Route) {
    let hint = route.hint();
    if !hint.is_empty() {
        print_message(&format!("hint: {hint}"));
    }
}

/// An exit node usually has a default route for each IP family.
async fn warn_of_other_default_route(client: &mut Client, t: &str, deleted: &Route) {
    let target = match deleted.prefix.as_str() {
        "0.0.0.0/0" => "::/0",
        "::/0" => "0.0.0.0/0",
        _ => return,
    };
    let other = RouteSelector { target: target.to_owned(), via: Some(deleted.via_id.clone()) };
    if other.find(client, t).await.is_ok() {
        let via = &deleted.via;
        print_message(&format!(
            "note: {via} still has a route to {target}; to delete it: cvlanctl route delete {target} --via {via}"
        ));
    }
}

fn fault_detail(route: &Route) -> &str {
    route.fault.as_ref().map_or("", |fault| &fault.detail)
}

async fn find_router(client: &mut Client, t: &str, via: &str) -> Result<Parsed<Node>, Failure> {
    let found = Node::find_exact(client, t, via).await;
    found.map_err(|failure| match (via, failure.code.as_str()) {
        ("gateway", "node_not_found") => failure.hint(
            "this node exists once a CVLAN has a gateway; check `cvlanctl gateway list`, or create \
             a gateway with `cvlanctl gateway set`",
        ),
        _ => failure,
    })
}

impl RouteSelector {
    async fn find(self, client: &mut Client, t: &str) -> Result<Parsed<Route>, Failure> {
        let Some(via) = self.via else {
            let found = Route::find_exact(client, t, &self.target).await;
            return found.map_err(|failure| match failure.code.as_str() {
                "name_ambiguous" => failure.hint("also specify the route's machine: --via NODE"),
                _ => failure,
            });
        };
        let machine = Node::find(client, t, &via).await?;
        let mut routes = client.list(RouteList { t }.query("q", &*self.target), LIST_MAX).await?;
        routes.retain(|route| {
            let is_named =
                [&route.prefix, route.local_prefix(), &route.id].contains(&&*self.target);
            is_named && route.via_id == machine.id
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
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        match self {
            Self::Add { prefix, via, how } => {
                let machine = find_router(client, t, &via).await?;
                let request = how.create_request(prefix, grant_target(&machine, &via));
                let route = client.call(RouteCreate { t }, &request).await?;
                let detail = fault_detail(&route);
                if !detail.is_empty() {
                    print_message(&format!(
                        "warning: the route was added, but this machine cannot forward packets \
                         to the subnet: {detail}"
                    ));
                }
                warn_after_route_change(client, t, &route).await;
                print_hint(&route);
                NOUN.row(global, &route)
            }
            Self::List { filter, cvlan } => {
                let cvlan = cvlan::id(client, t, cvlan).await?;
                let list = filter.apply(RouteList { t }).query("cvlan", cvlan.as_deref());
                let routes = client.list(list, filter.limit).await?;
                let mut shown = BTreeSet::new();
                routes.iter().filter(|it| shown.insert(it.hint())).for_each(|it| print_hint(it));
                NOUN.list(global, routes)
            }
            Self::Get(which) => {
                let route = which.find(client, t).await?;
                print_hint(&route);
                NOUN.print_details(global, &route)
            }
            Self::Update { which, new_via, how } => {
                let route = which.find(client, t).await?;
                let mut request = how.update_request();
                if let Some(via) = new_via {
                    let machine = find_router(client, t, &via).await?;
                    request.via = Some(grant_target(&machine, &via));
                }
                update(client, global, t, &route.id, request).await
            }
            Self::Approve { prefix, via, published } => {
                let route =
                    RouteSelector { target: prefix, via: Some(via) }.find(client, t).await?;
                let request = RouteUpdateRequest {
                    approved: Some(true),
                    prefix: published,
                    ..Default::default()
                };
                update(client, global, t, &route.id, request).await
            }
            Self::Delete { which, yes } => {
                let route = which.find(client, t).await?;
                Consequences::of(client, RouteConsequenceList { t, route: &route.id })
                    .await?
                    .warn();
                let subject = format!("the route to {} via {}", route.prefix, route.via);
                route.delete::<RouteDelete>(client, t, &subject, yes).await?;
                warn_of_other_default_route(client, t, &route).await;
                Ok(())
            }
        }
    }
}

async fn update(
    client: &mut Client,
    global: &Global,
    t: &str,
    route: &str,
    request: RouteUpdateRequest,
) -> Result<(), Failure> {
    let route = client.call(RouteUpdate { t, route }, &request).await?;
    if request.prefix.is_some() || request.approved() {
        warn_after_route_change(client, t, &route).await;
    }
    print_hint(&route);
    NOUN.row(global, &route)
}
