//! A small HTTP proxy inside a namespace. Like many proxies, it supports only CONNECT, and only to
//! port 443.

use crate::namespaces::Netns;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{Read, Write, copy};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc::channel;
use std::thread;

/// Serves until the test ends. `credentials` is the expected value after `Basic `.
pub fn serve(netns: &Netns, port: u16, credentials: &'static str) {
    let netns_path = Path::new("/run/netns").join(&netns.0);
    let (ready, started) = channel();
    thread::spawn(move || {
        let netns = File::open(netns_path).unwrap();
        // Threads that this one starts inherit the namespace.
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let listener = TcpListener::bind(("0.0.0.0", port)).unwrap();
        ready.send(()).unwrap();
        for client in listener.incoming() {
            thread::spawn(move || proxy_connection(client.unwrap(), credentials));
        }
    });
    started.recv().unwrap();
}

fn proxy_connection(mut client: TcpStream, credentials: &str) -> Option<()> {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") && head.len() < 4_096 {
        client.read_exact(&mut byte).ok()?;
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).ok()?;
    let to = head.strip_prefix("CONNECT ")?.split(' ').next()?;
    let refusal = if !head.contains(&format!("Basic {credentials}\r\n")) {
        "407 Proxy Authentication Required"
    } else if !to.ends_with(":443") {
        "403 Forbidden"
    } else {
        ""
    };
    if !refusal.is_empty() {
        return write!(client, "HTTP/1.1 {refusal}\r\n\r\n").ok();
    }
    let Ok(mut server) = TcpStream::connect(to) else {
        return write!(client, "HTTP/1.1 503 Service Unavailable\r\n\r\n").ok();
    };
    write!(client, "HTTP/1.1 200 Connection established\r\n\r\n").ok()?;
    let (mut from_client, mut to_server) = (client.try_clone().ok()?, server.try_clone().ok()?);
    thread::spawn(move || {
        let _ = copy(&mut from_client, &mut to_server);
        let _ = to_server.shutdown(Shutdown::Both);
    });
    let _ = copy(&mut server, &mut client);
    client.shutdown(Shutdown::Both).ok()
}
