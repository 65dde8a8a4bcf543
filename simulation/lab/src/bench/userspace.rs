//! `userspace`: one TCP connection of a program that reaches another machine through the proxy of
//! `cvland --userspace`.
//!
//! ```text
//!  namespace a: cvlan-api, cvland --userspace ◄─ SOCKS5 ─ the program      namespace b: cvland, a server
//!               198.18.0.1 ────────────────────── veth ────────────────────── 198.18.0.2
//! ```

use super::agents::{ADDRESSES, Machine, Namespace, token, wired};
use super::hub::sent;
use super::process::{Controller, START};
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
    let (folder, [a, b]) = (bench.folder()?, wired()?);
    let controller = a.inside(|| Controller::start(folder.path(), ADDRESSES[0]))?;
    let token = a.inside(|| token(&controller, 2))?;
    let program = Machine::start_with(bench, &a, &token, &["--userspace"])?;
    let _server = Machine::start(bench, &b, &token)?;
    let other =
        program.until("the peer in its network map", |status| status.pointer("/peers/0/ipv4").is_some())?;
    let to = other.pointer("/peers/0/ipv4").and_then(Value::as_str).context("no address")?;
    let to: Ipv4Addr = to.parse()?;
    on_one_thread(poll("a connection", START, async || {
        let (client, server) = connected(&a, &b, to).map_err(|error| format!("{error:#}"))?;
        sent(client, server, Duration::ZERO).map_err(|error| format!("{error:#}"))
    }))?;
    program.until("a direct path", |status| {
        status.pointer("/peers/0/path").and_then(Value::as_str) == Some("direct")
    })?;
    let (client, server) = connected(&a, &b, to)?;
    let receives = sent(server, client, bench.length())?;
    let (client, server) = connected(&a, &b, to)?;
    let sends = sent(client, server, bench.length())?;
    Ok(Sample::new(receives, vec![("sends", format!("{sends:.0}"))]))
}

/// Both ends of a connection through the proxy (RFC 1928).
fn connected(a: &Namespace, b: &Namespace, to: Ipv4Addr) -> anyhow::Result<(TcpStream, TcpStream)> {
    let listener = b.inside(|| Ok(TcpListener::bind((to, 0))?))?;
    let port = listener.local_addr()?.port();
    let mut client = a.inside(|| Ok(TcpStream::connect(PROXY)?))?;
    client.set_read_timeout(Some(START))?;
    client.write_all(&[5, 1, 0])?;
    client.read_exact(&mut [0; 2])?;
    client.write_all(&[&[5, 1, 0, 1][..], &to.octets(), &port.to_be_bytes()].concat())?;
    let mut answer = [0; 10];
    client.read_exact(&mut answer)?;
    ensure!(answer[1] == 0, "the proxy rejected the connection: code {}", answer[1]);
    let (server, _) = listener.accept()?;
    Ok((client, server))
}
