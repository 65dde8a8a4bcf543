//! A web server with a large page in one namespace, and a client in another.

use crate::namespaces::Netns;
use cvlan_testkit::TEST_TIMEOUT;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

/// The size of the page, which takes many packets.
const PAGE_BYTES: usize = 300_000;

/// Runs `task` on a new thread in the namespace. Threads that it starts inherit the namespace.
pub fn run<O: Send + 'static>(
    netns: &Netns,
    task: impl FnOnce() -> O + Send + 'static,
) -> thread::JoinHandle<O> {
    let netns_path = Path::new("/run/netns").join(&netns.0);
    thread::spawn(move || {
        let netns = File::open(netns_path).unwrap();
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        task()
    })
}

/// Serves until the test ends.
pub fn serve(netns: &Netns) {
    let (ready, started) = channel();
    run(netns, move || {
        let listener = TcpListener::bind(("0.0.0.0", 80)).unwrap();
        ready.send(()).unwrap();
        for client in listener.incoming() {
            thread::spawn(move || respond(client.unwrap()));
        }
    });
    started.recv().unwrap();
}

fn respond(mut client: TcpStream) -> Option<()> {
    let request_len = client.read(&mut [0; 1_024]).ok()?;
    if request_len == 0 {
        return None;
    }
    write!(client, "HTTP/1.0 200 OK\r\n\r\n{}", "x".repeat(PAGE_BYTES)).ok()
}

/// Tries briefly to connect. Assert only that it fails: a busy machine may accept later.
#[allow(dead_code)]
pub fn accepts(netns: &Netns, address: &str) -> bool {
    let server = SocketAddr::new(address.parse().unwrap(), 80);
    let connect = move || TcpStream::connect_timeout(&server, Duration::from_millis(500)).is_ok();
    run(netns, connect).join().unwrap()
}

/// Returns true if the whole page can be downloaded from this address.
pub fn downloads(netns: &Netns, address: &str) -> bool {
    let server = SocketAddr::new(address.parse().unwrap(), 80);
    let response = run(netns, move || {
        let mut stream = TcpStream::connect_timeout(&server, TEST_TIMEOUT).ok()?;
        stream.set_read_timeout(Some(TEST_TIMEOUT)).ok()?;
        write!(stream, "GET / HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some(response)
    });
    let response = response.join().unwrap().unwrap_or_default();
    response.starts_with("HTTP/1.0 200") && response.len() > PAGE_BYTES
}
