//! `userspace`: one TCP connection of a program that reaches another machine through the proxy of
//! `cvland --userspace`.
//!
//! ```text
//!  namespace a: cvlan-api, cvland --userspace ◄─ SOCKS5 ─ the program      namespace b: cvland, a server
//!               198.18.0.1 ────────────────────── veth ────────────────────── 198.18.0.2
//! ```

use super::agents::{ADDRESSES, Launch, Machine, Namespace, token, veth_pair};
use super::hub::measure_throughput;
use super::process::{Controller, START_TIMEOUT};
use super::{Bench, Sample, on_one_thread};
use anyhow::{Context, ensure};
use cvlan_testkit::poll;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

/// The address of the proxy of `cvland --userspace`.
const PROXY: &str = "127.0.0.1:1080";

/// The value is the program's receive throughput, and the key `sends` is its send throughput.
pub(super) fn one_stream(bench: &Bench) -> anyhow::Result<Sample> {
    let (dir, [a, b]) = (bench.dir()?, veth_pair()?);
    let controller = a.run_inside(|| Controller::start(dir.path(), ADDRESSES[0]))?;
    let token = a.run_inside(|| token(&controller, 2))?;
    let launch = Launch { options: &["--userspace"], ..Launch::default() };
    let program = Machine::start_with(bench, &a, &token, launch)?;
    let _server = Machine::start(bench, &b, &token)?;
    let other = program
        .until("the peer in its network map", |status| status.pointer("/peers/0/ipv4").is_some())?;
    let to = other.pointer("/peers/0/ipv4").and_then(Value::as_str).context("no address")?;
    let to: Ipv4Addr = to.parse()?;
    on_one_thread(poll("a connection", START_TIMEOUT, async || {
        let (client, server) =
            connect_through_proxy(&a, &b, to).map_err(|error| format!("{error:#}"))?;
        measure_throughput(client, server, Duration::ZERO).map_err(|error| format!("{error:#}"))
    }))?;
    program.until("a direct path", |status| {
        status.pointer("/peers/0/path").and_then(Value::as_str) == Some("direct")
    })?;
    let (client, server) = connect_through_proxy(&a, &b, to)?;
    let receives = measure_throughput(server, client, bench.length())?;
    let (client, server) = connect_through_proxy(&a, &b, to)?;
    let sends = measure_throughput(client, server, bench.length())?;
    Ok(Sample::new(receives, vec![("sends", format!("{sends:.0}"))]))
}

/// Both ends of a connection through the proxy (RFC 1928).
fn connect_through_proxy(
    a: &Namespace,
    b: &Namespace,
    to: Ipv4Addr,
) -> anyhow::Result<(TcpStream, TcpStream)> {
    let listener = b.run_inside(|| Ok(TcpListener::bind((to, 0))?))?;
    let port = listener.local_addr()?.port();
    let mut client = a.run_inside(|| Ok(TcpStream::connect(PROXY)?))?;
    client.set_read_timeout(Some(START_TIMEOUT))?;
    client.write_all(&[5, 1, 0])?;
    client.read_exact(&mut [0; 2])?;
    client.write_all(&[&[5, 1, 0, 1][..], &to.octets(), &port.to_be_bytes()].concat())?;
    let mut response = [0; 10];
    client.read_exact(&mut response)?;
    ensure!(response[1] == 0, "the proxy rejected the connection: code {}", response[1]);
    let (server, _) = listener.accept()?;
    Ok((client, server))
}
