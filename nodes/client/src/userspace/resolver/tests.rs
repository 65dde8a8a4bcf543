//! The order of a lookup, against a simulated system resolver.

use super::*;
use cvlan_dns::{Resolvers, Role, Settings, Source};
use cvlan_link::network_map::SharedMap;
use cvlan_proto::v1;
use uuid::Uuid;

/// A machine with the search domain `corp.test`.
struct Office;

impl SystemResolver for Office {
    async fn is_in_hosts_file(&self, name: &str) -> bool {
        ["pinned.corp.test", "db.office.internal", "mail.office.internal"].contains(&name)
    }

    fn search_domains(&self) -> Vec<String> {
        vec!["none.test".into(), "corp.test".into()]
    }

    async fn lookup(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let is_known = self.is_in_hosts_file(name).await
            || ["log.corp.test.", "wiki.corp.test", "www.test"].contains(&name);
        is_known.then(|| vec![[192, 0, 2, 1].into()]).ok_or(io::ErrorKind::NotFound.into())
    }
}

fn peer(id: u128, name: &str, ipv4: &str) -> v1::Peer {
    let node_id = Uuid::from_u128(id).to_string();
    v1::Peer { node_id, name: name.into(), ipv4: ipv4.into(), ..v1::Peer::default() }
}

/// A DNS server with an empty map, and without upstream servers.
pub(in crate::userspace) fn server() -> Server {
    let resolvers = Resolvers::new(Source::List(Vec::new()));
    Server::new(SharedMap::default(), Settings { role: Role::Machine, resolvers, mark: None })
}

/// Makes the server that of the machine `web`, with the peers `db` and `log`, and records for `db`.
pub(in crate::userspace) fn join(server: &Server) {
    let own = v1::Self_ {
        name: "web".into(),
        addresses: vec!["10.0.0.2/24".into(), "fd00::2/64".into()],
        tenant: "acme".into(),
        cvlan: "office".into(),
        ..v1::Self_::default()
    };
    let peers = [peer(1, "db", "10.0.0.3"), peer(2, "log", "10.0.0.4")];
    let names =
        ["git.office.internal", "*.apps.office.internal", "wiki.corp.test", "pinned.corp.test"];
    let record = |(n, name): (u128, &str)| v1::Name {
        id: Uuid::from_u128(n).to_string(),
        name: name.into(),
        nodes: vec![Uuid::from_u128(1).to_string()],
        ..v1::Name::default()
    };
    let names = v1::Names { upserts: (10..).zip(names).map(record).collect(), removed: Vec::new() };
    server.network_map().apply_full_with_names(Some(&own), &peers, &names);
}

async fn resolve(resolver: &Resolver, host: &str) -> String {
    let found = resolver.resolve(host, &Office).await.unwrap_or_default();
    found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

fn resolver() -> Resolver {
    Resolver::new(server(), Stack::with_published_ports(Vec::new()).0)
}

#[tokio::test]
async fn names_resolve_in_the_order_of_other_machines() {
    let resolver = resolver();
    join(&resolver.server);
    let (db, system) = ("10.0.0.3", "192.0.2.1");
    for (host, expected) in [
        ("db.office.internal", db),
        ("DB.Office.acme.INTERNAL.", db),
        ("web.office.internal", "10.0.0.2 fd00::2"),
        ("db", db),
        ("git", db),
        ("x.y.apps.office.internal", db),
        // A record overrides the system's DNS server, also through a search domain.
        ("wiki.corp.test", db),
        ("wiki", db),
        // The search domains and the hosts file come first.
        ("log", system),
        ("log.", "10.0.0.4"),
        ("pinned.corp.test", system),
        ("mail.office.internal", system),
        ("www.test", system),
        ("d", ""),
        ("db.internal", ""),
        ("db.lab.internal", ""),
        ("d.office.internal", ""),
        ("db.office.com", ""),
    ] {
        assert_eq!(resolve(&resolver, host).await, expected, "{host}");
    }
    // The two machines swap names in one step.
    let map = resolver.server.network_map();
    map.apply_delta(None, &[peer(1, "log", db), peer(2, "db", "10.0.0.4")], &[]);
    assert_eq!(resolve(&resolver, "db.office.internal").await, "10.0.0.4");
    assert_eq!(resolve(&resolver, "log.office.internal").await, db);
    map.apply_delta(None, &[], &[Uuid::from_u128(1)]);
    for gone in ["log.office.internal", "wiki.corp.test"] {
        assert_eq!(resolve(&resolver, gone).await, "", "{gone}");
    }
}

#[tokio::test]
async fn lookup_waits_for_the_first_map() {
    for host in ["db", "db.office.internal", "wiki.corp.test"] {
        let resolver = resolver();
        let late_join = async {
            tokio::task::yield_now().await;
            join(&resolver.server);
        };
        let (found, ()) = tokio::join!(biased; resolve(&resolver, host), late_join);
        assert_eq!(found, "10.0.0.3", "{host}");
    }
}
