//! Two socket tables on a simulated link, with a simulated clock.

use super::*;
use parking_lot::Mutex;
use smoltcp::wire::TcpPacket;

const PORT: u16 = 80;
const DELAY: Span = Span::from_millis(5);
/// 50 Mbit/s, with a queue of 40 ms.
const NANOS_PER_BYTE: u64 = 160;
const QUEUE: Span = Span::from_millis(40);

/// Segments GSO packets and adds checksums, like the tunnel.
#[derive(Clone, Default)]
struct Outbox(Arc<Mutex<Vec<Vec<u8>>>>);

impl PacketSink for Outbox {
    fn send_packet(
        &mut self,
        length: usize,
        segment_size: Option<u16>,
        write: &mut dyn FnMut(&mut [u8]),
    ) {
        let mut whole = vec![0; length];
        write(&mut whole);
        let Segment { from, to, tcp } = Segment::parse(&whole).unwrap();
        let segment_size = segment_size.map_or(length, usize::from);
        for start in (0..tcp.payload.len().max(1)).step_by(segment_size) {
            let end = tcp.payload.len().min(start + segment_size);
            let control = if end == tcp.payload.len() { tcp.control } else { TcpControl::None };
            let (seq_number, payload) = (tcp.seq_number + start, &tcp.payload[start..end]);
            let part = Segment { from, to, tcp: TcpRepr { seq_number, control, payload, ..tcp } };
            let mut packet = vec![0; part.packet_len()];
            part.emit(&mut packet);
            assert!(packet.len() <= usize::from(MTU_MIN));
            let ip_header = packet.len() - part.tcp.buffer_len();
            TcpPacket::new_unchecked(&mut packet[ip_header..])
                .fill_checksum(&from.ip().into(), &to.ip().into());
            self.0.lock().push(packet);
        }
    }
}

/// A table, and the packets that it has sent.
struct Host {
    table: SocketTable,
    arrivals: mpsc::Receiver<InboundConnection>,
    outbox: Outbox,
    in_flight: VecDeque<(Time, Vec<u8>)>,
    link_free_at: Time,
}

struct Network {
    now: Time,
    /// The client and the server.
    hosts: [Host; 2],
    server: SocketAddr,
    /// Packets lost per 1,000, in each direction.
    loss: [u64; 2],
    random: u64,
}

impl Network {
    fn new(addresses: [&str; 2], seed: u64) -> Self {
        let addresses = addresses.map(|address| address.parse::<IpNet>().unwrap());
        let hosts = addresses.map(|address| {
            let ((mut table, arrivals), outbox) =
                (SocketTable::new([PORT].into()), Outbox::default());
            table.set_sink(Box::new(outbox.clone()));
            table.set_addresses(&[address]);
            Host { table, arrivals, outbox, in_flight: VecDeque::new(), link_free_at: Time::ZERO }
        });
        let server = SocketAddr::new(addresses[1].addr(), PORT);
        Self { now: Time::ZERO, hosts, server, loss: [0; 2], random: seed }
    }

    fn ipv4() -> Self {
        Self::new(["10.0.0.1/24", "10.0.0.2/24"], 1)
    }

    /// Polls both tables, advances the clock to the next event, and delivers the packets that are due.
    fn step(&mut self) {
        let mut next = self.now + Span::from_secs(1);
        for (host, loss) in self.hosts.iter_mut().zip(self.loss) {
            next = next.min(host.table.poll(self.now));
            for packet in host.outbox.0.lock().drain(..) {
                self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let leaves = host.link_free_at.max(self.now);
                if (self.random >> 33) % 1_000 >= loss && leaves - self.now <= QUEUE {
                    host.link_free_at =
                        leaves + Span::from_micros(packet.len() as u64 * NANOS_PER_BYTE / 1_000);
                    host.in_flight.push_back((host.link_free_at + DELAY, packet));
                }
            }
            next = host.in_flight.front().map_or(next, |(at, _)| next.min(*at));
        }
        self.now = next.max(self.now + Span::from_micros(100));
        for from in 0..2 {
            let due = self.hosts[from].in_flight.partition_point(|(at, _)| *at <= self.now);
            for (_, packet) in self.hosts[from].in_flight.drain(..due).collect::<Vec<_>>() {
                self.hosts[1 - from].table.receive(&packet, self.now);
            }
        }
    }

    #[track_caller]
    fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        let limit = self.now + Span::from_secs(300);
        while !is_done(self) {
            assert!(self.now < limit, "no result after five simulated minutes");
            self.step();
        }
    }

    fn run_for(&mut self, span: Span) {
        let end = self.now + span;
        self.run_until(|network| network.now >= end);
    }

    /// Opens connections. Returns the client's and the server's sockets.
    fn connect(&mut self, count: usize) -> [Vec<SocketRef>; 2] {
        let open = |_| self.hosts[0].table.open(self.server, self.now).unwrap();
        let (clients, mut servers): (Vec<_>, Vec<SocketRef>) =
            ((0..count).map(open).collect(), Vec::new());
        self.run_until(|network| {
            let Host { table, arrivals, .. } = &mut network.hosts[1];
            while let Ok(arrival) = arrivals.try_recv() {
                table.socket(arrival.socket.handle).pause_synack(false);
                servers.push(arrival.socket);
            }
            servers.len() == count && servers.iter().all(|it| table.socket(it.handle).may_send())
        });
        [clients, servers]
    }

    /// Uploads and closes. The server reads nothing for `pause`. Returns the time until the server
    /// receives the FIN.
    fn upload(&mut self, bytes: usize, pause: Span) -> Span {
        let [client, server] = self.connect(1).map(|sockets| sockets[0].handle);
        let data: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8).collect();
        let (began, mut written, mut read) = (self.now, 0, 0);
        self.run_until(|network| {
            if written < bytes {
                let table = &mut network.hosts[0].table;
                written += table.socket(client).send_slice(&data[written..]).unwrap();
                if written == bytes {
                    table.release(client);
                }
            }
            let socket = network.hosts[1].table.socket(server);
            while socket.can_recv() && network.now >= began + pause {
                let check = |part: &mut [u8]| {
                    assert!(*part == data[read..read + part.len()], "damaged at {read}");
                    (part.len(), part.len())
                };
                read += socket.recv(check).unwrap();
            }
            !socket.may_recv()
        });
        assert_eq!((read, self.hosts[1].table.socket(server).state()), (bytes, State::CloseWait));
        self.hosts[1].table.release(server);
        self.now - began
    }

    fn counts(&self) -> [usize; 2] {
        [0, 1].map(|host| self.hosts[host].table.count)
    }
}

#[test]
fn an_upload_keeps_the_rate_of_standard_tcp_on_a_lossy_link_in_soak() {
    const BYTES: usize = 4 << 20;
    // The link needs 0.7 s. At 1 % loss, the model of Mathis et al. gives Reno 1.5 MB/s, or 2.8 s.
    for (loss, seed, limit_ms) in [(0, 1, 1_000), (10, 1, 4_200), (10, 2, 4_200), (10, 3, 4_200)] {
        let mut network = Network::new(["10.0.0.1/24", "10.0.0.2/24"], seed);
        network.loss = [loss, 0];
        let time = network.upload(BYTES, Span::ZERO);
        println!("{loss} of 1000 lost: {time}");
        assert!(time.total_millis() < limit_ms, "{loss} of 1000 lost, seed {seed}: {time}");
    }
}

#[test]
fn data_survives_heavy_loss_in_both_directions_and_a_closed_window() {
    for seed in 0..20 {
        let mut network = Network::new(["fd00::1/64", "fd00::2/64"], seed);
        network.loss = [150; 2];
        network.upload(1 + 2_440 * seed as usize, Span::ZERO);
        network.run_until(|network| network.counts() == [0, 0]);
    }
    let mut network = Network::ipv4();
    network.loss = [5; 2];
    network.upload(3 << 19, Span::from_secs(5));
}

#[test]
fn a_connection_in_time_wait_has_no_socket_and_still_acknowledges_the_fin() {
    let mut network = Network::ipv4();
    let [client, server] = network.connect(1).map(|sockets| sockets[0].handle);
    network.hosts[0].table.release(client);
    network.run_until(|network| !network.hosts[1].table.socket(server).may_recv());
    network.hosts[1].table.shut_down(server);
    // The last ACK is lost.
    network.loss = [1_000, 0];
    network.run_until(|network| network.hosts[0].table.socket(client).state() == State::TimeWait);
    network.step();
    assert_eq!(network.counts()[0], 0);
    network.loss = [0; 2];
    network.run_until(|network| !network.hosts[1].table.socket(server).is_open());
    assert!(network.hosts[1].table.egress.flows.values().all(|flow| !flow.is_reset));
}

fn is_aborted(socket: &SocketRef) -> bool {
    std::pin::pin!(socket.aborted.notified()).enable()
}

#[test]
fn a_full_table_drops_dead_connections_and_keeps_idle_ones_in_soak() {
    let mut network = Network::ipv4();
    let mut servers = Vec::new();
    while !network.hosts[1].table.is_full() {
        let [_, accepted] = network.connect(ACCEPT_BACKLOG);
        servers.extend(accepted);
    }
    let busiest = network.hosts[1].table.busiest_peer();
    assert_eq!(busiest, Some(([10, 0, 0, 1].into(), CONNECTIONS_MAX)));
    network.run_for(SWEEP_TIMEOUT + SWEEP_INTERVAL);
    assert!(!servers.iter().any(is_aborted), "the client replies");
    network.loss = [1_000; 2];
    network.run_for(SWEEP_TIMEOUT * 3);
    assert!(servers.iter().all(is_aborted));
    servers.iter().for_each(|socket| network.hosts[1].table.release(socket.handle));
    network.step();
    assert_eq!(network.counts()[1], 0);
}
