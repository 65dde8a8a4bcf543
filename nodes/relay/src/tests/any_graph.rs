//! Real relays on a seeded graph, whose links open, fall silent and close while the nodes move.

use super::*;
use crate::router::{ClientGuard, forward};
use cvlan_base::rng::Rng;
use std::collections::BTreeMap;

const NODES: u8 = 5;

/// Both connections between two relays.
struct Link {
    is_silent: watch::Sender<bool>,
    _tasks: JoinSet<io::Result<()>>,
}

impl Link {
    fn open(relays: &[Arc<Relay>], (a, b): (usize, usize), delay: Duration) -> Self {
        let is_silent = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        for (from, to) in [(a, b), (b, a)] {
            let (near, mut input) = duplex(BUFFER_BYTES);
            let (mut output, far) = duplex(BUFFER_BYTES);
            let speaker = relays[from].clone();
            let listener = relays[to].clone();
            let mut silence = is_silent.subscribe();
            tasks.spawn(async move { run_outgoing(&speaker, to as u64, near).await });
            tasks.spawn(async move { run_incoming(&listener, from as u64, far).await });
            tasks.spawn(async move {
                let mut bytes = BytesMut::with_capacity(4096);
                while input.read_buf(&mut bytes).await? > 0 {
                    sleep(delay).await;
                    silence.wait_for(|it| !it).await.map_err(io::Error::other)?;
                    output.write_all(&bytes).await?;
                    bytes.clear();
                }
                Ok(())
            });
        }
        Self { is_silent, _tasks: tasks }
    }
}

/// Encodes only the packets.
struct Packets;

impl Framing for Packets {
    fn decode(&self, _: &mut BytesMut) -> io::Result<Option<ClientMessage>> {
        Ok(None)
    }

    fn encode(&self, message: RelayMessage, out: &mut BytesMut) {
        if let RelayMessage::Packet { packet, .. } = message {
            out.extend_from_slice(packet);
        }
    }

    fn liveness(&self) -> Liveness {
        Liveness::ClientSends { timeout: TEST_TIMEOUT }
    }
}

struct Graph {
    rng: Rng,
    relays: Vec<Arc<Relay>>,
    links: BTreeMap<(usize, usize), Link>,
    nodes: BTreeMap<u8, (usize, ClientGuard)>,
}

fn node(number: u8) -> Identity {
    Identity {
        node: NodeId(Uuid::from_u128(number.into())),
        cvlan: CvlanId(Uuid::nil()),
        key: [number; 32],
    }
}

impl Graph {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let nodes = Arc::new(Nodes(Mutex::new((0..NODES).map(node).collect())));
        let members = Vec::from_iter(0..3 + rng.below(4));
        let start = |&id: &u64| {
            let own = OwnMember { id, ..OwnMember::default() };
            let relay = Relay::new(own, nodes.clone(), Arc::default(), LIMIT);
            relay.set_members(&members);
            relay
        };
        let relays = members.iter().map(start).collect();
        Self { rng, relays, links: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    fn change_links(&mut self) {
        for pair in (0..self.relays.len()).flat_map(|b| (0..b).map(move |a| (a, b))) {
            let delay = Duration::from_millis(self.rng.below(50));
            match (self.links.get(&pair), self.rng.below(5)) {
                (None, 0..=2) => _ = self.links.insert(pair, Link::open(&self.relays, pair, delay)),
                (Some(_), 0) => _ = self.links.remove(&pair),
                (Some(link), 1) => _ = link.is_silent.send_replace(true),
                _ => {}
            }
        }
    }

    /// A silent link recovers, or TCP closes it.
    fn end_silences(&mut self) {
        self.links.retain(|_, link| !link.is_silent.send_replace(false) || self.rng.below(2) == 0);
    }

    fn move_nodes(&mut self) {
        for _ in 0..NODES {
            let number = self.rng.below(NODES.into()) as u8;
            let at = self.rng.below(self.relays.len() as u64) as usize;
            let guard = self.relays[at].register(node(number), Box::new(Packets));
            self.nodes.insert(number, (at, guard));
        }
    }

    fn is_linked(&self, a: usize, b: usize) -> bool {
        a == b || self.links.get(&(a.min(b), a.max(b))).is_some_and(|it| !*it.is_silent.borrow())
    }

    /// Returns the number of packets that needed a detour.
    async fn check(&self, case: &str) -> usize {
        // The clock is paused. The probes measure a new link within this time.
        sleep(Duration::from_secs(12)).await;
        self.nodes.values().for_each(|(_, guard)| drop(guard.mailbox.queue.take_bytes()));
        for (from, (_, guard)) in &self.nodes {
            self.nodes.keys().for_each(|to| forward(guard, node(*to).key, &vec![*from].into()));
        }
        sleep(Duration::from_secs(1)).await;

        let mut detours = 0;
        for (to, (b, guard)) in &self.nodes {
            let received = guard.mailbox.queue.take_bytes();
            for (from, (a, _)) in &self.nodes {
                let is_joined = (0..self.relays.len())
                    .any(|via| self.is_linked(*a, via) && self.is_linked(via, *b));
                let copies = received.iter().filter(|it| *it == from).count();
                assert_eq!(copies, usize::from(is_joined), "{case}: {from} at {a} to {to} at {b}");
                detours += usize::from(is_joined && !self.is_linked(*a, *b));
            }
        }
        detours
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_reach_each_other_if_at_most_one_relay_is_between_theirs_in_soak() {
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 1_000 } else { 30 };
    let mut detours = 0;
    for seed in 0..seeds {
        let mut graph = Graph::new(seed);
        for step in 0..4 {
            graph.change_links();
            detours += graph.check(&format!("seed {seed}, step {step}, silent links")).await;
            graph.move_nodes();
            detours += graph.check(&format!("seed {seed}, step {step}, moves")).await;
            graph.end_silences();
            graph.move_nodes();
            detours += graph.check(&format!("seed {seed}, step {step}")).await;
        }

        graph.nodes.clear();
        graph.check("no nodes").await;
        for Identity { cvlan, key, .. } in (0..NODES).map(node) {
            assert!(
                graph.relays.iter().all(|it| it.member_of(cvlan, key).is_none()),
                "seed {seed}"
            );
        }
    }
    assert!(detours > 100, "{detours}");
}
