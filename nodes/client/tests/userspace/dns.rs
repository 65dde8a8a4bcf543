//! Name resolution in the proxy. The local network's DNS server resolves `*.example` to 127.0.0.1,
//! and the server on `db` to the CVLAN address of `db`.

use super::*;
use crate::dns_kit::{NameServer, query};
use std::net::Ipv4Addr;

/// Returns the local network's server and that of `db`.
fn start_servers(controller: &Controller<'_>, db: &Machine<'_>) -> (NameServer, NameServer) {
    let local = NameServer::start(controller.net, "192.0.2.1", "127.0.0.1");
    (local, NameServer::start(db.netns, "0.0.0.0", &controller.address("db")))
}

fn has_seen(server: &NameServer, name: &str) -> bool {
    server.queried_names().iter().any(|queried| queried == name)
}

#[test]
fn proxy_resolves_short_names_records_and_split_domains_in_soak() {
    check(|controller, ci, db| {
        let (local, office) = start_servers(controller, db);
        let db4 = controller.address("db");
        for name in ["wiki", "*.apps", "wiki.corp.example"] {
            controller.ctl(&format!("-t acme name add {name} --cvlan lab --to db"));
        }
        controller.ctl(&format!("-t acme domain add office.example --cvlan lab --servers {db4}"));
        until_page(ci, "http://first.office.example/");
        for host in
            ["db", "wiki", "a.b.apps.lab.internal", "wiki.corp.example", "nas.office.example"]
        {
            for proxy_args in [&SOCKS[..], &CONNECT, &FORWARD] {
                wait_for_page(ci.netns, proxy_args, &format!("http://{host}/"));
            }
        }
        assert!(has_seen(&office, "nas.office.example"));
        assert!(!has_seen(&local, "nas.office.example") && !has_seen(&local, "wiki.corp.example"));

        // The DNS address answers for the CVLAN, and forwards the rest.
        for (name, expected) in [
            ("wiki.lab.internal", &*db4),
            ("nas.office.example", &db4),
            ("www.example", "127.0.0.1"),
        ] {
            let (mut nc, query) = (nc(ci, "10.30.0.254", 53), query(name));
            let framed = [&(query.len() as u16).to_be_bytes()[..], &query].concat();
            nc.stdin.take().unwrap().write_all(&framed).unwrap();
            let output = nc.wait_with_output().unwrap();
            let expected = expected.parse::<Ipv4Addr>().unwrap().octets();
            assert!(output.stdout.ends_with(&expected), "{name}: {output:?}");
        }

        // A search domain wins over the node. Only 127.0.0.1 has a server on port 3000.
        ci.netns.etc("resolv.conf", "nameserver 192.0.2.1\nsearch corp.example\n");
        wait_for_page(ci.netns, &SOCKS, "http://db:3000/");
        // The search domain may be a split DNS domain.
        ci.netns.etc("resolv.conf", "nameserver 192.0.2.1\nsearch office.example\n");
        wait_for_page(ci.netns, &SOCKS, "http://printer/");
        assert!(has_seen(&office, "printer.office.example"));
    });
}

#[test]
fn proxy_resolves_through_the_exit_node_also_after_a_restart_in_soak() {
    check(|controller, ci, db| {
        let (local, exit) = start_servers(controller, db);
        ci.netns.etc("resolv.conf", "nameserver 192.0.2.1\nsearch corp.example\n");
        wait_for_page(ci.netns, &SOCKS, "http://before.example:3000/");
        controller.ctl("-t acme route add 0.0.0.0/0 --via db");
        wait_for("db is an exit node", || ci.cli(&["exit"]).starts_with("NAME"));
        assert_eq!(ci.cli(&["exit", "db"]), "");
        until_page(ci, "http://first.example/");
        wait_for_page(ci.netns, &SOCKS, "http://short/");
        wait_for_page(ci.netns, &SOCKS, "http://localhost:3000/");
        drop(ci.daemons.remove(0));
        start_cvland(ci);
        until_page(ci, "http://restarted.example/");
        for name in ["short.corp.example", "restarted.example"] {
            assert!(has_seen(&exit, name) && !has_seen(&local, name), "{name}");
        }
        assert_eq!(ci.cli(&["exit", "off"]), "");
        until_page(ci, "http://after.example:3000/");
    });
}
