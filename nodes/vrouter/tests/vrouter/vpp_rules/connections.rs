//! Open connections survive changes that still allow them, and end with their rule.

use super::flow::{End, Service};
use super::office::{Lab, Office, Plane};
use crate::namespaces::wait_for;
use crate::phones::wait_for_endpoints;
use crate::probe::inside;
use cvlan_testkit::TEST_TIMEOUT;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

const PORT: u16 = 90;
const READ_TIMEOUT: Duration = Duration::from_millis(300);

/// A TCP connection and a UDP flow. The client's sockets come first.
struct Connections {
    tcp: [TcpStream; 2],
    udp: [UdpSocket; 2],
}

impl Connections {
    fn open(from: End<'_>, to: End<'_>) -> Self {
        let server = (to.address, PORT).into();
        let listener = inside(to.netns, || TcpListener::bind(server).unwrap());
        let client =
            inside(from.netns, || TcpStream::connect_timeout(&server, TEST_TIMEOUT).unwrap());
        let tcp = [client, listener.accept().unwrap().0];

        let udp = [from.bind_udp(0), to.bind_udp(PORT)];
        for side in 0..2 {
            udp[side].connect(udp[1 - side].local_addr().unwrap()).unwrap();
            udp[side].set_read_timeout(Some(READ_TIMEOUT)).unwrap();
            tcp[side].set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        }
        Self { tcp, udp }
    }

    /// Sends `marker` from one side. Returns whether it arrived by TCP, and by UDP.
    fn deliver(&self, side: usize, marker: u8) -> [bool; 2] {
        let arrives = |read: &dyn Fn(&mut [u8]) -> bool| {
            let mut byte = [0];
            std::iter::from_fn(|| read(&mut byte).then_some(byte)).any(|byte| byte == [marker])
        };

        (&self.tcp[side]).write_all(&[marker]).unwrap();
        self.udp[side].send(&[marker]).unwrap();
        [
            arrives(&|byte| (&self.tcp[1 - side]).read_exact(byte).is_ok()),
            arrives(&|byte| self.udp[1 - side].recv(byte).is_ok()),
        ]
    }

    fn wait_until_working(&self, marker: u8) {
        for side in 0..2 {
            wait_for(&format!("side {side} delivers {marker}"), || {
                self.deliver(side, marker) == [true; 2]
            });
        }
    }
}

#[test]
fn open_connections_survive_a_restart_and_end_with_their_rule() {
    let Some(lab) = Lab::new("open connections on VPP") else { return };
    let office = Office::start(&lab, &[]);
    let [mut edge] = office.start_gateway([Plane::Vpp]);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);
    let allow = |ports: &str| {
        office.apply_rules(&[&format!("allow: [{ports}], from: node:ann, to: node:bob")]);
        let markers = [80, 81].map(Service::Tcp);
        assert_eq!(office.check_flows(&ann.ends(), &bob.ends(), &markers), 2);
    };

    allow("tcp/80, tcp/90, udp/90");
    let open = [0, 1].map(|family| Connections::open(ann.ends()[family], bob.ends()[family]));
    open.iter().for_each(|it| it.wait_until_working(1));

    allow("tcp/81, tcp/90, udp/90");
    open.iter().for_each(|it| it.wait_until_working(2));

    wait_for_endpoints(&edge.dir, 2);
    edge.kill_vpp();
    edge.start_vpp();
    open.iter().for_each(|it| it.wait_until_working(3));

    allow("tcp/80");
    for connections in &open {
        assert_eq!(connections.deliver(1, 4), [false; 2], "from the server");
        assert_eq!(connections.deliver(0, 4), [false; 2], "from the client");
    }
}
