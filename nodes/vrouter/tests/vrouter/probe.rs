//! Traffic between network namespaces.

use crate::namespaces::Netns;
use cvlan_testkit::TEST_TIMEOUT;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::thread;

/// Runs `work` in the namespace. A socket that it creates stays there.
pub fn inside<T: Send>(netns: &Netns, work: impl FnOnce() -> T + Send) -> T {
    let file = File::open(format!("/var/run/netns/{}", netns.0)).unwrap();
    let enter_and_work = || {
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work()
    };
    thread::scope(|scope| scope.spawn(enter_and_work).join().unwrap())
}

/// Sends a megabyte by TCP to `address`, which is in `to`, and receives it back. Returns the size of
/// the segments.
pub fn transfer(from: &Netns, to: &Netns, address: &str) -> u32 {
    let address: IpAddr = address.parse().unwrap();
    let listener = inside(to, || TcpListener::bind((address, 0)).unwrap());
    let address: SocketAddr = listener.local_addr().unwrap();
    let sent: Vec<u8> = (0..1 << 20).map(|index: u32| (index / 7) as u8).collect();
    let mut client = inside(from, || TcpStream::connect_timeout(&address, TEST_TIMEOUT)).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    let segment = segment_size(from, address);
    for stream in [&client, &server] {
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TEST_TIMEOUT)).unwrap();
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut received = Vec::new();
            server.read_to_end(&mut received).unwrap();
            server.write_all(&received).unwrap();
            server.shutdown(Shutdown::Write).unwrap();
        });
        client.write_all(&sent).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).unwrap();
        assert!(received == sent, "{} bytes of {} came back", received.len(), sent.len());
    });
    segment
}

/// The size of the segments that the namespace sends to this address.
fn segment_size(from: &Netns, to: SocketAddr) -> u32 {
    let found = from.command("ss").args(["-tinH", "dst", &to.to_string()]).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    let size = found.split_whitespace().find_map(|word| word.strip_prefix("mss:"));
    size.unwrap_or_else(|| panic!("{found}")).parse().unwrap()
}
