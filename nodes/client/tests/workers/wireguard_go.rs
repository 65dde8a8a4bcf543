//! Eight workers send with one session to wireguard-go, which has its own replay window.

use super::{FLOWS, WORKERS, flow};
use crate::namespaces::{ip, tool, wait_for};
use crate::{Machine, machines};
use cvlan_testkit::{Process, random, skip};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use x25519_dalek::{PublicKey, StaticSecret};

/// All flows together have fewer packets in flight than a default socket buffer holds.
const BURST: u32 = 8;
/// The flows send several times as many packets as the replay window holds.
const BURSTS: u32 = 200;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Starts wireguard-go with the machine's addresses, and with the machine 1 as its peer.
fn start(machine: &Machine, key: &StaticSecret, peer: &[u8]) -> Process {
    // Its socket has this name, in a directory that the whole host shares.
    let device = format!("w{}", std::process::id());
    let mut command = machine.netns.command("wireguard-go");
    let process = Process(command.args(["-f", &device]).stdout(Stdio::null()).spawn().unwrap());
    let socket = format!("/var/run/wireguard/{device}.sock");
    wait_for("wireguard-go listens", || UnixStream::connect(&socket).is_ok());

    let mut uapi = UnixStream::connect(&socket).unwrap();
    let own = format!("private_key={}\nlisten_port=51820", hex(key.as_bytes()));
    let peer = format!("public_key={}\nallowed_ip=10.77.0.1/32\nallowed_ip=fd77::1/128", hex(peer));
    write!(uapi, "set=1\n{own}\n{peer}\n\n").unwrap();
    assert_eq!(BufReader::new(uapi).lines().next().unwrap().unwrap(), "errno=0");

    let Machine { netns, n, .. } = machine;
    ip(&format!("-n {} addr add 10.77.0.{n}/24 dev {device}", netns.0));
    ip(&format!("-n {} addr add fd77::{n}/64 dev {device} nodad", netns.0));
    ip(&format!("-n {} link set {device} up", netns.0));
    process
}

#[test]
fn wireguard_go_receives_every_packet_in_order() {
    if !tool("wireguard-go", &["--version"]) {
        return skip("wireguard-go is missing (apt-get install wireguard-go)");
    }
    let Some((a, b)) = machines() else { return };
    let a = Machine { workers: WORKERS, ..a };
    let daemon = a.start();
    let key = StaticSecret::from(random::<32>());
    let _peer = start(&b, &key, &daemon.public_key());
    let public_key = PublicKey::from(&key).as_bytes().to_vec();
    daemon.apply_config(a.config("x.1", vec![b.peer(public_key, &["192.0.2.2:51820"])]));
    a.netns.wait_until_reachable("10.77.0.2");
    a.netns.wait_until_reachable("fd77::2");

    std::thread::scope(|scope| {
        for number in 0..FLOWS {
            let [client, server] = flow(number, &a, &b);
            scope.spawn(move || {
                let mut bytes = [0; 4];
                for burst in 0..BURSTS {
                    let sequence = burst * BURST..(burst + 1) * BURST;
                    sequence.clone().for_each(|n| _ = client.send(&n.to_be_bytes()).unwrap());
                    for n in sequence {
                        server.recv(&mut bytes).unwrap();
                        assert_eq!(u32::from_be_bytes(bytes), n);
                    }
                }
            });
        }
    });
}
