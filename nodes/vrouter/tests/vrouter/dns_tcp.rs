//! Answers that are too large for UDP: the phone's system resolver retries them over TCP.

use crate::dns::{builder, query};
use crate::namespaces::Netns;
use crate::probe::inside;
use cvlan_testkit::TEST_TIMEOUT;
use domain::base::Message;
use domain::base::iana::{Rcode, Rtype};
use domain::rdata::A;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::thread;

/// Addresses of `big.example`: 3,200 bytes.
const ADDRESSES: u8 = 120;

/// A resolver at this address, which knows `big.example` and nothing else.
pub fn resolver(netns: &Netns, address: Ipv4Addr) {
    let udp = inside(netns, || UdpSocket::bind((address, 53)).unwrap());
    let tcp = inside(netns, || TcpListener::bind((address, 53)).unwrap());
    // Both run until the tests exit.
    thread::spawn(move || {
        let mut query = [0; 1500];
        while let Ok((length, from)) = udp.recv_from(&mut query) {
            udp.send_to(&answer(&query[..length], 0), from).unwrap();
        }
    });
    thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            let query = read(&mut stream);
            write(&mut stream, &answer(&query, ADDRESSES));
        }
    });
}

/// With no addresses, the answer is marked as truncated.
fn answer(query: &[u8], addresses: u8) -> Vec<u8> {
    let query = Message::from_slice(query).unwrap();
    let question = query.sole_question().unwrap();
    let is_known = question.qname().to_string() == "big.example";
    let rcode = if is_known { Rcode::NOERROR } else { Rcode::NXDOMAIN };
    let mut answer = builder().start_answer(query, rcode).unwrap();
    answer.header_mut().set_ra(true);
    answer.header_mut().set_tc(is_known && addresses == 0);
    for last in (0..addresses).filter(|_| is_known) {
        answer.push((question.qname(), 60, A::from_octets(192, 0, 2, last))).unwrap();
    }
    answer.finish().to_vec()
}

fn read(stream: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message).unwrap();
    message
}

fn write(stream: &mut TcpStream, message: &[u8]) {
    let length = u16::try_from(message.len()).unwrap().to_be_bytes();
    stream.write_all(&[&length, message].concat()).unwrap();
}

/// The phone queries its gateway, which uses the resolver.
pub fn check(phone: &Netns, gateway: &str) {
    let found = phone.command("getent").args(["ahostsv4", "big.example"]).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    let count = found.lines().filter(|line| line.contains("STREAM")).count();
    assert_eq!(count, usize::from(ADDRESSES), "{found}");

    // One connection accepts several queries, and is closed by an oversized one.
    let mut stream = inside(phone, || TcpStream::connect((gateway, 53)).unwrap());
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    for name in ["late.office.internal", "gateway.office.internal"] {
        write(&mut stream, &query(7, name, Rtype::A));
        let answer = read(&mut stream);
        let answer = Message::from_slice(&answer).unwrap();
        assert_eq!(answer.header_counts().ancount(), 1, "{name}");
    }
    // The idle timer gives the same reset. The unit test in `nodes/dns/src/tcp.rs` tells the two apart.
    write(&mut stream, &[0; 9_000]);
    let ended = stream.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(ended, Err(ErrorKind::ConnectionReset), "the gateway ends the connection");
}
