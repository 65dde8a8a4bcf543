//! End-to-end tests of access rules, from an administrator's command to the packets of two
//! machines.
//!
//! ```text
//!   laptop 192.0.2.50 ─┬── net, cvlan-api
//!       db 192.0.2.60 ─┘
//! ```

use crate::namespaces::Netns;
use crate::{Controller, Machine, net, web_page, wire};
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

/// The port of the echo server.
const ECHO: u16 = 7;

pub fn serve_echo(netns: &Netns) {
    let (ready, started) = channel();
    web_page::run(netns, move || {
        let listener = TcpListener::bind(("0.0.0.0", ECHO)).unwrap();
        ready.send(()).unwrap();
        for client in listener.incoming() {
            let mut client = client.unwrap();
            thread::spawn(move || io::copy(&mut client.try_clone().unwrap(), &mut client));
        }
    });
    started.recv().unwrap();
}

pub fn connect(netns: &Netns, address: &str) -> Result<TcpStream, String> {
    let server = SocketAddr::new(address.parse().unwrap(), ECHO);
    let stream = web_page::run(netns, move || TcpStream::connect_timeout(&server, TEST_TIMEOUT));
    let stream = stream.join().unwrap().map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    Ok(stream)
}

/// Tries briefly to connect. Assert only that it is closed: a busy machine may accept later.
pub fn is_echo_closed(netns: &Netns, address: &str) -> bool {
    let server = SocketAddr::new(address.parse().unwrap(), ECHO);
    let connect = move || TcpStream::connect_timeout(&server, Duration::from_millis(500));
    web_page::run(netns, connect).join().unwrap().is_err()
}

pub fn echoes(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])
}

/// Keeps sending until the connection is reset. It does not wait for echoes, which may be dropped.
pub fn wait_for_reset(mut stream: TcpStream) {
    stream.set_nonblocking(true).unwrap();
    until_blocking("the connection is reset", || match echoes(&mut stream) {
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn a_rule_closes_a_port_also_for_an_open_connection() {
    let Some(net) = net() else { return };
    let [laptop, db] = ["laptop", "db"].map(|name| Netns::new(name).unwrap());
    wire(&net, &laptop, "192.0.2.50/24");
    wire(&net, &db, "192.0.2.60/24");
    web_page::serve(&db);
    serve_echo(&db);

    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let machine = Machine::start(&laptop, "laptop", &token);
    let _db = Machine::start(&db, "db", &token);
    controller.wait_for_nodes(2);
    let address = controller.address("db");
    laptop.wait_until_reachable(&address);
    let mut stream = connect(&laptop, &address).unwrap();
    echoes(&mut stream).unwrap();

    controller.ctl(&format!("-t acme policy deny any node:db tcp/{ECHO} --name no-echo"));
    wait_for_reset(stream);
    let names_it = |line: &str| {
        line.contains("from laptop to db, tcp/7, ") && line.ends_with("denied by rule no-echo")
    };
    // db may have the rule first. The laptop reports only the packets that it dropped itself.
    until_blocking("the status names the rule", || {
        assert!(connect(&laptop, &address).is_err(), "the port is open");
        let status = machine.cli(&["status"]);
        if status.lines().any(names_it) { Ok(()) } else { Err(status) }
    });
    assert!(laptop.first_ping_succeeds(&address), "ICMP is closed");
    assert!(web_page::downloads(&laptop, &address), "another port is closed");

    controller.ctl("-t acme policy delete no-echo --yes");
    until_blocking("the port is open again", || connect(&laptop, &address));
}
