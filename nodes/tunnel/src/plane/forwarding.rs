//! A hub's path: from one peer to another, encrypted again in the receive buffer.

use super::batch::Recipient;
use super::incoming::Decrypted;
use super::run::Run;
use super::*;
use crate::bounds::InBounds;
use crate::noise::{HEADER_BYTES, SendPermit, Session, TAG_BYTES};
use crate::packet::{Content, addresses, content, later_fragments};
use std::borrow::Cow;
use std::net::IpAddr;

/// The verdict on consecutive packets of one connection.
struct NextHop {
    peer: Arc<PeerState>,
    session: Option<Arc<Session>>,
    /// The index of the last of these packets.
    last: usize,
}

/// The flow key shared by a connection's packets.
type Connection = (IpAddr, IpAddr, Content);

/// Returns `None` for ICMP errors and first fragments, each of which the filter must see.
fn connection_of(packet: &[u8]) -> Option<Connection> {
    let (source, to, _) = addresses(packet)?;
    let content = content(packet).filter(|content| *content != Content::Error)?;
    later_fragments(packet).is_none().then_some((source, to, content))
}

/// The packets at the start of `later` that can share the verdict of `first`.
fn same_connection(first: &[u8], later: &[Decrypted], buffer: &[u8]) -> Volume {
    let Some(connection) = connection_of(first) else { return Volume::ZERO };
    let packets = later.iter().map(|it| buffer.in_bounds(it.packet.clone()));
    packets.take_while(|packet| connection_of(packet) == Some(connection)).map(Volume::of).sum()
}

impl Plane {
    /// Asks the hub's switch for a verdict, re-encrypts the packets in place and forwards them.
    /// Packets that arrived in one batch leave in one batch.
    pub(super) fn forward(&self, socket: &Socket, buffer: &mut [u8], decrypted: &[Decrypted]) {
        let Output::Switch(switch) = &self.output else { return };
        let now_ms = self.now_ms();
        let mut next_hop: Option<NextHop> = None;
        let mut runs: Vec<Run> = Vec::new();
        for (index, Decrypted { packet, plaintext }) in decrypted.iter().enumerate() {
            let bytes = buffer.in_bounds(packet.clone());
            if next_hop.as_ref().is_none_or(|it| index > it.last) {
                let Some((_, to, _)) = addresses(bytes) else { continue };
                let Some(peer) = self.next_hop(switch.pass(bytes), to) else { continue };
                let later = decrypted.get(index + 1..).unwrap_or_default();
                let further = same_connection(bytes, later, buffer);
                if further.packets > 0 {
                    switch.count(bytes, further);
                }
                let session = peer.channel.current(now_ms);
                next_hop = Some(NextHop { peer, session, last: index + further.packets as usize });
            }
            let Some(NextHop { peer, session, .. }) = &next_hop else { continue };
            let Some(session) = session else {
                self.inject(bytes, Some(peer));
                continue;
            };

            let range = plaintext.start - HEADER_BYTES..plaintext.end + TAG_BYTES;
            // Only a peer's latest run can grow, which keeps its packets in order.
            let latest = runs.iter().rposition(|run| Arc::ptr_eq(&run.recipient.peer, peer));
            let open = latest.filter(|at| runs.get(*at).is_some_and(|it| it.fits(session, &range)));
            if open.is_none() {
                // A GSO packet gains nothing from waiting.
                if runs.last().is_some_and(Run::has_adjacent_datagrams) {
                    self.send_runs(socket, &mut runs, buffer, now_ms);
                }
                let permit = SendPermit::try_acquire(session).unwrap_or_else(|| {
                    self.send_runs(socket, &mut runs, buffer, now_ms);
                    SendPermit::acquire(session)
                });
                runs.push(Run::new(Recipient { peer: peer.clone(), permit }, &range));
            }
            let at = open.unwrap_or(runs.len() - 1);
            let counter = session.reserve_counters(1).ok_or(DropReason::NoSession);
            let sealed =
                counter.and_then(|it| session.seal(it, buffer.in_bounds_mut(range.clone())));
            match (sealed, runs.get_mut(at)) {
                (Ok(()), Some(run)) => run.add(range),
                (Ok(()), None) => self.drops.add(DropReason::Internal, 1),
                (Err(reason), _) => self.drops.add(reason, 1),
            }
        }
        self.send_runs(socket, &mut runs, buffer, now_ms);
    }

    /// The peer to forward a packet to, if any.
    fn next_hop(&self, verdict: Verdict, to: IpAddr) -> Option<Arc<PeerState>> {
        let peer = match verdict {
            Verdict::Forward => self.peers().by_address(to).cloned().ok_or(DropReason::NoRoute),
            Verdict::ForwardTo(key) => self.peer(&key).ok_or(DropReason::NoRoute),
            Verdict::Reply(response) => {
                self.inject(&response, None);
                return None;
            }
            // The switch counts its own drops.
            Verdict::Drop => return None,
        };
        peer.inspect_err(|reason| self.drops.add(*reason, 1)).ok()
    }

    /// Sends the runs in order. Single datagrams share a system call, whichever peers they go to.
    fn send_runs(&self, socket: &Socket, runs: &mut Vec<Run>, buffer: &[u8], now_ms: u64) {
        let mut singles = Vec::with_capacity(runs.len());
        let flush = |singles: &mut Vec<(SocketAddr, &[u8])>| {
            let failed = socket.send_each(singles);
            if failed > 0 {
                self.drops.add(DropReason::SendFailed, failed);
            }
            singles.clear();
        };
        for run in runs.iter() {
            let peer = &run.recipient.peer;
            let datagrams = run.datagrams(buffer);
            let bytes = datagrams.len();
            match (peer.destination(), datagrams) {
                _ if bytes == 0 => continue,
                (Destination::Address(at), Cow::Borrowed(single)) if bytes == run.segment_size => {
                    singles.push((at, single))
                }
                (_, datagrams) => {
                    flush(&mut singles);
                    self.send(socket, peer, &datagrams, run.segment_size, DatagramKind::Data);
                }
            }
            peer.record_sent(bytes, true, now_ms);
        }
        flush(&mut singles);
        runs.clear();
    }
}
