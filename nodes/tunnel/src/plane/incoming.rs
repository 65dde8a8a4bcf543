//! The receive path: from the peers to the TUN device, or to `forwarding.rs`.

use super::consent::REFUSALS_MAX;
use super::peers::PeerState;
use super::socket::Inbox;
use super::*;
use crate::MTU_MIN;
use crate::bounds::InBounds;
use crate::datagram::RelayChannel;
use crate::noise::{HEADER_BYTES, Session, TAG_BYTES, transport_receiver};
use crate::packet::{GroBatch, PACKETS_MAX, VNET_BYTES, addresses, clamp_mss};
use crate::peer_path::Received;
use cvlan_base::net::udp_relay::Channel;
use std::io::IoSlice;
use std::net::IpAddr;
use std::ops::Range;

/// The TUN device's errors after its removal (EBADFD), and for a GRO packet that it rejects
/// (EINVAL).
const EBADFD: i32 = 77;
const EINVAL: i32 = 22;
/// Maximum number of relayed datagrams decrypted in one batch.
const RELAY_BATCH_MAX: usize = 64;

/// A packet decrypted in place.
pub(super) struct Decrypted {
    pub packet: Range<usize>,
    /// The plaintext, including padding.
    pub plaintext: Range<usize>,
}

/// Consecutive datagrams of one session from one source.
struct Series {
    session: Arc<Session>,
    peer: Arc<PeerState>,
    from: DatagramSource,
    bytes: usize,
    datagrams: u32,
    has_data: bool,
    /// The last inner source address, and whether the peer may use it.
    source: Option<(IpAddr, bool)>,
    /// The last inner source and destination that had the [`crate::Consent`].
    admitted: Option<[IpAddr; 2]>,
    /// The replies to packets without that consent. They wait for the end of the series, which may confirm the session.
    refusals: Vec<Vec<u8>>,
}

impl Plane {
    pub(super) fn incoming(&self, worker: usize) {
        // A worker that gets no packet costs no memory for them.
        self.socket_of(worker).wait_readable(&self.stop);
        let gate = self.barrier.add_gate();
        let (mut inbox, mut gro_batch) = (Inbox::default(), GroBatch::default());
        loop {
            match self.socket_of(worker).receive(&mut inbox, &self.stop) {
                Ok(true) => gate.run(|| self.deliver_packets(worker, &mut inbox, &mut gro_batch)),
                Ok(false) => return,
                Err(error) => return self.fail("cannot read from the UDP socket", &error),
            }
        }
    }

    /// Receives relayed packets until the sender of `queue` is dropped.
    pub(super) fn relayed(&self, queue: &Receiver<(PublicKey, Bytes)>) {
        let gate = self.barrier.add_gate();
        let (mut inbox, mut gro_batch) = (Inbox::default(), GroBatch::default());
        while let Ok(first) = queue.recv() {
            inbox.bytes.clear();
            inbox.arrivals.clear();
            let more = std::iter::from_fn(|| queue.try_recv().ok()).take(RELAY_BATCH_MAX);
            for (key, packet) in std::iter::once(first).chain(more) {
                if self.is_path_message(&packet, &key) {
                    continue;
                }
                let start = inbox.bytes.len();
                inbox.bytes.extend_from_slice(&packet);
                let range = start..inbox.bytes.len();
                let segment_size = packet.len().max(1);
                inbox.arrivals.push(Arrival {
                    from: DatagramSource::Relay(key),
                    range,
                    segment_size,
                });
            }
            gate.run(|| self.deliver_packets(0, &mut inbox, &mut gro_batch));
        }
    }

    /// Records a relayed packet. Returns true if it was a path message, which is then consumed.
    fn is_path_message(&self, packet: &[u8], key: &PublicKey) -> bool {
        self.transport.as_ref().is_some_and(|transport| transport.receive_relayed(packet, key))
    }

    /// Decrypts the received datagrams and delivers them.
    fn deliver_packets(&self, worker: usize, inbox: &mut Inbox, gro_batch: &mut GroBatch) {
        self.refresh_own_networks();
        let mut decrypted = self.open(inbox);
        match &self.output {
            Output::Device(queues) => {
                let now_ms = self.now_ms();
                let filter = self.translate_batch(&mut inbox.bytes, &mut decrypted, now_ms);
                for Decrypted { packet, .. } in decrypted {
                    // A packet that joins a GRO batch shares the filter verdict of the batch's
                    // first packet.
                    if !gro_batch.is_empty()
                        && gro_batch.add(&inbox.bytes, packet.clone(), self.merges())
                    {
                        continue;
                    }
                    self.count_merged(filter.as_deref(), &inbox.bytes, gro_batch, now_ms);
                    self.write(queues, worker, &mut inbox.bytes, gro_batch);
                    let bytes = inbox.bytes.in_bounds(packet.clone());
                    if filter
                        .as_ref()
                        .is_none_or(|filter| self.allows_inbound(filter, bytes, now_ms))
                    {
                        gro_batch.add(&inbox.bytes, packet, self.merges());
                    }
                }
                self.count_merged(filter.as_deref(), &inbox.bytes, gro_batch, now_ms);
                self.write(queues, worker, &mut inbox.bytes, gro_batch);
            }
            Output::Stack(stack) => {
                let (filter, now_ms) = (self.peers().filter.clone(), self.now_ms());
                let packets = decrypted.iter().filter_map(|it| inbox.bytes.get(it.packet.clone()));
                let may_pass = |packet: &&[u8]| {
                    filter.as_ref().is_none_or(|filter| self.allows_inbound(filter, packet, now_ms))
                };
                let packets: Vec<&[u8]> = packets.filter(may_pass).collect();
                if !packets.is_empty() {
                    stack.receive(&packets);
                }
            }
            Output::Switch(..) => {
                self.forward(self.socket_of(worker), &mut inbox.bytes, &decrypted)
            }
        }
    }

    /// On a translating router, filters the packets by their published addresses and then translates them.
    /// Returns the filter that the packets have yet to pass.
    fn translate_batch(
        &self,
        buffer: &mut [u8],
        decrypted: &mut Vec<Decrypted>,
        now_ms: u64,
    ) -> Option<Arc<Filter>> {
        let table = self.peers();
        let filter = table.filter.clone();
        let Some(translator) = table.prefixes.translator.clone() else { return filter };
        let consent = table.consent.clone();
        drop(table);

        decrypted.retain(|it| {
            let packet = buffer.in_bounds_mut(it.packet.clone());
            if filter.as_ref().is_some_and(|filter| !self.allows_inbound(filter, packet, now_ms)) {
                return false;
            }
            let translated = translator.translate_inbound(packet).ok_or(DropReason::NoRoute);
            let verdict = translated.and_then(|()| consent.check_translated(packet, true));
            verdict.inspect_err(|reason| self.drops.add(*reason, 1)).is_ok()
        });
        None
    }

    fn allows_inbound(&self, filter: &Filter, packet: &[u8], now_ms: u64) -> bool {
        let table = self.peers();
        let key = addresses(packet).and_then(|(source, ..)| Some(&table.by_address(source)?.key));
        let is_allowed = filter.allows_inbound(packet, key, now_ms);
        if !is_allowed {
            self.drops.add(DropReason::Filtered, 1);
        }
        is_allowed
    }

    /// The filter has seen only the first packet of a GRO batch.
    fn count_merged(&self, filter: Option<&Filter>, buffer: &[u8], batch: &GroBatch, now_ms: u64) {
        if let Some(filter) = filter.filter(|filter| filter.records_flows())
            && let Some((first, merged)) = batch.merged(buffer)
        {
            let table = self.peers();
            let key =
                addresses(first).and_then(|(source, ..)| Some(&table.by_address(source)?.key));
            filter.count_inbound(first, merged, key, now_ms);
        }
    }

    fn open(&self, inbox: &mut Inbox) -> Vec<Decrypted> {
        let (mut decrypted, mut series, now_ms) = (Vec::new(), None::<Series>, self.now_ms());
        for Arrival { from, range, segment_size } in &inbox.arrivals {
            let mut next = range.start;
            while next < range.end {
                let start = next;
                next = (next + segment_size).min(range.end);
                let Some(datagram) = inbox.bytes.get_mut(start..next) else { break };
                let from = &self.take_channel(datagram, *from);
                let Some(index) = transport_receiver(datagram) else {
                    self.message_add(datagram, *from);
                    continue;
                };
                let is_same = |of: &Series| of.session.local_index == index && of.from == *from;
                let current = match &mut series {
                    Some(series) if is_same(series) => Ok(series),
                    other => {
                        self.series_end(other.take(), now_ms);
                        self.series_begin(index, *from, now_ms).map(|new| other.insert(new))
                    }
                };
                match current.and_then(|series| self.open_one(datagram, series)) {
                    Ok(0) => {}
                    Ok(length) => {
                        let plaintext = start + HEADER_BYTES..next - TAG_BYTES;
                        decrypted.push(Decrypted {
                            packet: plaintext.start..plaintext.start + length,
                            plaintext,
                        });
                    }
                    Err(reason) => self.drops.add(reason, 1),
                }
            }
        }
        self.series_end(series, now_ms);
        decrypted
    }

    /// Restores the header of a datagram from a UDP relay, and returns its source. A hub uses no relay.
    fn take_channel(&self, datagram: &mut [u8], from: DatagramSource) -> DatagramSource {
        if let (DatagramSource::Address(at), Some(_)) = (from, &self.transport)
            && let Some(channel) = Channel::take_from(datagram)
        {
            return DatagramSource::Channel(RelayChannel { at, channel });
        }
        from
    }

    /// The peer needs to learn that its path works, even if the copies over TCP are faster.
    fn count_duplicate(&self, series: &Series, reason: DropReason) {
        if let (DropReason::Replayed, Some(transport)) = (reason, &self.transport) {
            transport.paths().count_duplicate(&series.peer.key, series.from);
        }
    }

    /// Decrypts a transport message. Returns the inner packet's length without padding, or 0 if there is nothing to deliver.
    fn open_one(&self, datagram: &mut [u8], series: &mut Series) -> Result<usize, DropReason> {
        let opened = series.session.open(datagram);
        let padded = opened.inspect_err(|reason| self.count_duplicate(series, *reason))?;
        series.bytes += datagram.len();
        series.datagrams = series.datagrams.saturating_add(1);
        if padded == 0 {
            return Ok(0);
        }
        series.has_data = true;
        let plaintext = datagram.get_mut(HEADER_BYTES..HEADER_BYTES + padded);
        let plaintext = plaintext.ok_or(DropReason::Internal)?;
        let (source, to, length) = addresses(plaintext).ok_or(DropReason::InvalidPacket)?;
        // The length has to cover the header that the addresses came from.
        let packet = plaintext.get_mut(..length).filter(|packet| addresses(packet).is_some());
        let packet = packet.ok_or(DropReason::InvalidPacket)?;
        if self.receive_ident(&series.peer.key, packet) {
            return Ok(0);
        }
        if series.admitted != Some([source, to]) {
            let verdict = self.peers().consent.check(&series.peer.key, source, to);
            if verdict.is_err() && series.refusals.len() < REFUSALS_MAX {
                series.refusals.extend(self.build_refusal(&series.peer, packet));
            }
            verdict.inspect_err(|reason| self.record_lock_drop(*reason, packet))?;
            series.admitted = Some([source, to]);
        }
        if [source, to].contains(&EXIT_RESOLVER.ip()) && self.receive_exit_dns(&series.peer, packet)
        {
            return Ok(0);
        }

        if series.source.is_none_or(|(cached, _)| cached != source) {
            series.source = Some((source, self.peers().is_source_of(source, &series.peer)));
        }
        if series.source != Some((source, true)) {
            return Err(DropReason::SourceNotAllowed);
        }
        if series.peer.is_black_hole.load(Relaxed) {
            clamp_mss(packet, MTU_MIN);
        }
        Ok(length)
    }

    fn series_begin(
        &self,
        index: u32,
        from: DatagramSource,
        now_ms: u64,
    ) -> Result<Series, DropReason> {
        let peer = self.peers().by_index(index).cloned().ok_or(DropReason::UnknownSession)?;
        let session = peer.channel.find(index, now_ms)?;
        let (bytes, datagrams, has_data, source) = Default::default();
        Ok(Series {
            session,
            peer,
            from,
            bytes,
            datagrams,
            has_data,
            source,
            admitted: None,
            refusals: Vec::new(),
        })
    }

    fn series_end(&self, series: Option<Series>, now_ms: u64) {
        let Some(series) = series.filter(|series| series.datagrams > 0) else { return };
        let Series { session, peer, from, bytes, datagrams, has_data, refusals, .. } = series;
        peer.received_bytes.fetch_add(bytes as u64, Relaxed);
        self.roam_peer(&peer, from, datagrams, has_data);
        if peer.channel.record_received(&session, has_data, now_ms) && peer.has_staged() {
            let _ = self.commands.send(Command::Staged(peer.id));
        }
        self.resume_ticks();
        if !refusals.is_empty() {
            self.send_refusals(&peer, &refusals);
        }
    }

    /// Roaming: directs replies to the source of this peer's datagrams.
    pub(super) fn roam_peer(
        &self,
        peer: &PeerState,
        from: DatagramSource,
        datagrams: u32,
        has_data: bool,
    ) {
        let is_routed = |at| {
            let transport = self.transport.as_ref();
            transport.is_some_and(|it| it.record_direct_packets(&peer.key, at, datagrams))
        };
        peer.destination_set(match from {
            DatagramSource::Relay(_) => Destination::Routed,
            DatagramSource::Channel(channel) => {
                let received = Received { channel, datagrams, has_data };
                let transport = self.transport.as_ref();
                if !transport.is_some_and(|it| it.record_channel_packets(&peer.key, received)) {
                    return;
                }
                Destination::Routed
            }
            DatagramSource::Address(at) if is_routed(at) => Destination::Routed,
            DatagramSource::Address(at) => Destination::Address(at),
        });
    }

    /// Writes a GRO batch to the TUN device and clears it.
    fn write(
        &self,
        queues: &TunQueues,
        worker: usize,
        buffer: &mut [u8],
        gro_batch: &mut GroBatch,
    ) {
        let Some(header) = gro_batch.finish(buffer) else { return };
        let device = queues.for_write(gro_batch.parts(buffer).next().unwrap_or_default(), worker);
        let mut slices = [IoSlice::new(&[]); PACKETS_MAX + 1];
        let mut count = 0;
        for (slice, part) in
            slices.iter_mut().zip(std::iter::once(&header[..]).chain(gro_batch.parts(buffer)))
        {
            *slice = IoSlice::new(part);
            count += 1;
        }
        let written = device.send_vectored(slices.in_bounds(..count));
        match written.map_err(|error| (error.raw_os_error(), error)) {
            Err((Some(EBADFD), error)) => self.fail("cannot write to the TUN device", &error),
            // Some kernels reject GRO packets although they advertise support.
            Err((Some(EINVAL), error)) if count > 2 => {
                let (what, merges) = match gro_batch.is_tcp() {
                    true => ("TCP", &self.merges_tcp),
                    false => ("UDP", &self.merges_udp),
                };
                tracing::warn!(
                    "the TUN device rejected coalesced {what} packets; writing them individually \
                     from now on: {error}; throughput may be lower, but no action is needed"
                );
                merges.store(false, Relaxed);
                for packet in gro_batch.split(buffer) {
                    let packet = buffer.in_bounds(packet);
                    let parts = [IoSlice::new(&[0; VNET_BYTES]), IoSlice::new(packet)];
                    if device.send_vectored(&parts).is_err() {
                        self.drops.add(DropReason::SendFailed, 1);
                    }
                }
            }
            // The device is down, or its queue is full.
            Err(_) => self.drops.add(DropReason::SendFailed, gro_batch.split(buffer).len()),
            Ok(_) => {}
        }
        gro_batch.clear();
    }
}
