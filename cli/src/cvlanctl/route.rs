//! `cvlanctl route …`

use crate::Global;
use crate::client::{Client, LIST_MAX, encoded, segment};
use crate::complete::{cvlans, nodes, targets};
use crate::consequences::Consequences;
use crate::device_config::warn_after_route_change;
use crate::failure::Failure;
use crate::print::{Column, Names, Noun, talk, text, time, with_fault};
use crate::prompt::confirm;
use crate::target::{find, find_whole};
use crate::tenant::Filter;
use crate::{cvlan, node};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

/// What can be done with routes.
#[derive(Subcommand)]
#[command(after_help = "\
The machine nas of the CVLAN office stands in the network 192.168.1.0/24. After this command, all \
machines of office reach that network through nas:
  cvlanctl route add 192.168.1.0/24 --via nas
A second machine there takes over while nas is offline:
  cvlanctl route add 192.168.1.0/24 --via nas-2

A gateway whose vrouter runs with VPP forwards into VPP's own networks, if a superadmin says so: \
--via gateway.

Hosts of that network answer the machines. With --inbound they open connections to them, too.

A route for everything makes gw an exit, which machines and devices may send their internet \
traffic through:
  cvlanctl route add 0.0.0.0/0 --via gw  and ::/0 for IPv6
None does so by itself. The user of a machine says there:
  cvlancli exit gw
For a phone or another plain device, say here:
  cvlanctl node update phone --exit gw")]
pub enum Verb {
    /// Let all machines of a CVLAN reach a network behind one of them
    #[command(group = clap::ArgGroup::new("change").multiple(true))]
    Add {
        /// The network: 192.168.1.0/24, fd00:1:2:3::/64; 0.0.0.0/0 and ::/0 are the internet
        #[arg(value_name = "PREFIX")]
        prefix: String,
        /// The machine that forwards packets into it; it runs cvlan-ctrl
        #[arg(long, value_name = "NODE", add = nodes())]
        via: String,
        #[command(flatten)]
        how: How,
    },
    /// List the routes of a tenant, and which machines packets go through now
    List {
        #[command(flatten)]
        filter: Filter,
        /// Show only routes of this CVLAN
        #[arg(long, value_name = "CVLAN", add = cvlans())]
        cvlan: Option<String>,
    },
    /// Show all fields of one route
    Get(Which),
    /// Send packets through another machine, or change how it passes them on, or the description
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        which: Which,
        /// The machine that forwards packets from now on
        #[arg(long, value_name = "NODE", group = "change", add = nodes())]
        new_via: Option<String>,
        #[command(flatten)]
        how: How,
    },
    /// Approve a network that a machine offers: from now on, its CVLAN reaches it
    #[command(after_help = "\
A machine offers a network with `cvlan-ctrl --offer-route 192.168.1.0/24`. `cvlanctl route list` \
shows the offer with the state offered. The route ends when the machine offers the network no \
longer. To refuse an offer, delete it.")]
    Approve {
        /// The network
        #[arg(value_name = "PREFIX", add = targets())]
        prefix: String,
        /// The machine that offers it
        #[arg(long, value_name = "NODE", add = nodes())]
        via: String,
    },
    /// Delete a route: its network is out of reach, unless another machine has a route to it
    Delete {
        #[command(flatten)]
        which: Which,
        /// Delete it without a question
        #[arg(short, long)]
        yes: bool,
    },
}

/// One route.
#[derive(Args)]
pub struct Which {
    /// Its network, or its id
    #[arg(value_name = "PREFIX", add = targets())]
    target: String,
    /// Its machine, if several have a route to this network
    #[arg(long, value_name = "NODE", add = nodes())]
    via: Option<String>,
}

/// What a machine does with packets.
#[derive(Args)]
pub struct How {
    /// Whether packets get the machine's own address there. With false, the network needs a route back to the CVLAN
    /// [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    masquerade: Option<bool>,
    /// Whether hosts of the network may open connections to machines of the CVLAN, too. The network needs a route to
    /// the CVLAN for that [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    inbound: Option<bool>,
    /// What the network is; "" removes it
    #[arg(long, value_name = "TEXT", group = "change")]
    description: Option<String>,
}

impl How {
    /// As the fields of a request.
    fn fields(self) -> Map<String, Value> {
        let masquerade = self.masquerade.map(|masquerade| ("masquerade", masquerade.into()));
        let inbound = self.inbound.map(|inbound| ("inbound", inbound.into()));
        let description = self.description.map(|text| ("description", text.into()));
        let given = masquerade.into_iter().chain(inbound).chain(description);
        given.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// A route, as people see it.
pub const NOUN: Noun = Noun {
    name: "route",
    path: "routes",
    key: "prefix",
    columns: &[
        Column { name: "prefix", wide: false, value: |i, _| text(i, "prefix") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "via", wide: false, value: |i, _| text(i, "via") },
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

fn fault(route: &Value) -> &Value {
    route.get("fault").unwrap_or(&Value::Null)
}

impl Which {
    async fn find(self, client: &mut Client, home: &str) -> Result<Value, Failure> {
        let Some(via) = self.via else {
            let found = find_whole(client, &NOUN, home, &self.target).await;
            return found.map_err(|failure| match failure.code.as_str() {
                "name_ambiguous" => failure.hint("say its machine, too: --via NODE"),
                _ => failure,
            });
        };
        let machine = find(client, &node::NOUN, home, &via).await?;
        let path = format!("{home}/routes?q={}", encoded(&self.target));
        let mut routes = client.list(&path, LIST_MAX).await?;
        routes.retain(|route| {
            let is_named = [text(route, "prefix"), text(route, "id")].contains(&self.target);
            is_named && text(route, "viaId") == text(&machine, "id")
        });
        routes.pop().ok_or_else(|| {
            let detail = format!("there is no route to {} via {via}", self.target);
            Failure::new("route_not_found", detail).hint("`cvlanctl route list` shows them")
        })
    }
}

impl Verb {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Before anything is done.
        NOUN.chosen(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        let home = client.tenant_path(global).await?;
        match self {
            Self::Add { prefix, via, how } => {
                let machine = find_whole(&mut client, &node::NOUN, &home, &via).await?;
                let mut body = how.fields();
                body.insert("prefix".to_owned(), prefix.into());
                body.insert("via".to_owned(), text(&machine, "id").into());
                let path = format!("{home}/routes");
                let route = client.post(&path, Some(Value::Object(body))).await?;
                let detail = text(fault(&route), "detail");
                if !detail.is_empty() {
                    talk(&format!("warning: no packets get there through this machine: {detail}"));
                }
                warn_after_route_change(&mut client, &home, &route).await;
                NOUN.row(global, &route, &none)
            }
            Self::List { filter, cvlan } => {
                let cvlan = cvlan::id(&mut client, &home, cvlan).await?;
                let query = filter.query(&[("cvlan", cvlan.as_deref())]);
                let routes = client.list(&format!("{home}/routes{query}"), filter.limit).await?;
                NOUN.list(global, routes, &none)
            }
            Self::Get(which) => NOUN.sheet(global, &which.find(&mut client, &home).await?, &none),
            Self::Update { which, new_via, how } => {
                let path = path(&home, &which.find(&mut client, &home).await?)?;
                let mut body = how.fields();
                if let Some(via) = new_via {
                    let machine = find_whole(&mut client, &node::NOUN, &home, &via).await?;
                    body.insert("via".to_owned(), text(&machine, "id").into());
                }
                NOUN.row(global, &client.patch(&path, json!(body)).await?, &none)
            }
            Self::Approve { prefix, via } => {
                let which = Which { target: prefix, via: Some(via) };
                let path = path(&home, &which.find(&mut client, &home).await?)?;
                let route = client.patch(&path, json!({"approved": true})).await?;
                warn_after_route_change(&mut client, &home, &route).await;
                NOUN.row(global, &route, &none)
            }
            Self::Delete { which, yes } => {
                let route = which.find(&mut client, &home).await?;
                let name = format!("{} via {}", text(&route, "prefix"), text(&route, "via"));
                Consequences::of(&mut client, &path(&home, &route)?).await?.warn();
                confirm(&format!("delete the route to {name}"), yes)?;
                client.delete(&path(&home, &route)?).await?;
                talk(&format!("the route to {name} is deleted"));
                Ok(())
            }
        }
    }
}

fn path(home: &str, route: &Value) -> Result<String, Failure> {
    Ok(format!("{home}/routes/{}", segment(&text(route, "id"))?))
}
