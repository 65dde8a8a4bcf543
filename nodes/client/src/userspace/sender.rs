//! The sending half of a TCP connection: congestion control and loss recovery (RACK-TLP, RFC 8985). No I/O.
//!
//! ```text
//!  smoltcp ─ all that the peer's window allows ─► accept ─► buffer ─► next_segment ─► tunnel
//!  smoltcp ◄──────────────────────────────────── observe ◄─────────────────────────── tunnel
//! ```
//! smoltcp ignores SACK, and waits at least a second if three duplicate ACKs do not repair a loss.
//! At 1 % loss an upload spends most of its time in that wait. So smoltcp runs without congestion
//! control, and its data is queued here. It keeps the state machine, flow control and the receiving
//! half. Its retransmissions are discarded.
//!
//! Positions count sequence numbers from the first one after the SYN. `una <= nxt <= end` holds.

use super::congestion::{Cubic, RoundTrip};
use super::pages::mapped_buffer;
use smoltcp::socket::tcp::SocketBuffer;
use smoltcp::time::{Duration as Span, Instant as Time};
use smoltcp::wire::{TcpControl, TcpRepr, TcpSeqNumber};
use std::collections::VecDeque;
use std::ops::Range;

/// The MSS if the peer advertises none (RFC 9293, 3.7.1), and the minimum accepted MSS.
const MSS_DEFAULT: usize = 536;
const MSS_MIN: usize = 48;
/// Maximum payload of a GSO packet.
const GSO_BYTES: usize = 65_000;
/// Maximum number of unacknowledged segments.
const SEGMENTS_MAX: usize = 4_096;
const RTO_MAX: Span = Span::from_secs(60);
/// Margins added to the probe timeout. The second applies if the peer may delay the ACK of a single
/// segment.
const PROBE_MARGIN: Span = Span::from_millis(5);
const DELAYED_ACK: Span = Span::from_millis(50);
/// Number of duplicate ACKs that indicate a loss if the peer does not support SACK.
const DUP_THRESH: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentState {
    InFlight,
    Lost,
    Delivered,
}

/// A segment that has not been cumulatively acknowledged.
struct SentSegment {
    range: Range<i64>,
    at: Time,
    /// Increases with each transmission.
    order: u64,
    is_retransmitted: bool,
    state: SegmentState,
}

pub(super) struct Sender {
    /// The bytes from `una` on.
    buffer: SocketBuffer<'static>,
    mss_max: usize,
    mss: usize,
    has_sack: bool,
    /// The sequence number of position 0.
    base: TcpSeqNumber,
    una: i64,
    nxt: i64,
    /// Includes the FIN.
    end: i64,
    has_fin: bool,
    /// The newest acknowledgement and window that smoltcp has sent.
    header: Option<TcpRepr<'static>>,
    /// The peer has not been sent `header`.
    ack_pending: bool,
    keepalive_pending: bool,
    is_window_closed: bool,
    /// When the SYN was sent, until it is acknowledged. The flag is false once it has been
    /// retransmitted.
    syn: Option<(Time, bool)>,
    /// Covers `una..nxt`.
    sent: VecDeque<SentSegment>,
    /// Segments of `sent` that are in flight.
    pipe: usize,
    order: u64,
    /// The order and the round-trip time of the most recently sent segment that was delivered.
    rack: (u64, Span),
    reorder_due: Option<Time>,
    dup_acks: u32,
    /// The window is not reduced again before `una` reaches this position.
    recovery_end: i64,
    is_fast_recovery: bool,
    /// The next retransmission may exceed the window.
    may_exceed: bool,
    is_window_limited: bool,
    /// The start of the probe and retransmission timers.
    timer_from: Time,
    has_probed: bool,
    backoff: u32,
    cubic: Cubic,
    rtt: RoundTrip,
}

impl Sender {
    /// `bytes` is the size of smoltcp's send buffer.
    pub fn new(bytes: usize, mss_max: usize) -> Self {
        Self {
            buffer: SocketBuffer::new(mapped_buffer(bytes)),
            mss_max,
            mss: MSS_DEFAULT,
            has_sack: false,
            base: TcpSeqNumber::default(),
            una: 0,
            nxt: 0,
            end: 0,
            has_fin: false,
            header: None,
            ack_pending: false,
            keepalive_pending: false,
            is_window_closed: false,
            syn: None,
            sent: VecDeque::new(),
            pipe: 0,
            order: 0,
            rack: (0, Span::ZERO),
            reorder_due: None,
            dup_acks: 0,
            recovery_end: 0,
            is_fast_recovery: false,
            may_exceed: false,
            is_window_limited: false,
            timer_from: Time::ZERO,
            has_probed: false,
            backoff: 0,
            cubic: Cubic::default(),
            rtt: RoundTrip::default(),
        }
    }

    pub fn mss(&self) -> usize {
        self.mss
    }

    fn seq_at(&self, position: i64) -> TcpSeqNumber {
        TcpSeqNumber(self.base.0.wrapping_add(position as i32))
    }

    fn position(&self, seq: TcpSeqNumber) -> i64 {
        self.una + i64::from(seq.0.wrapping_sub(self.seq_at(self.una).0))
    }

    /// Accepts a segment from smoltcp. Returns its sequence number if it must be sent immediately.
    pub fn accept(&mut self, now: Time, tcp: &TcpRepr<'_>) -> Option<TcpSeqNumber> {
        if tcp.control == TcpControl::Syn {
            self.base = tcp.seq_number + 1;
            self.syn = Some((now, self.syn.is_none()));
            // smoltcp may send nothing after its SYN-ACK, and keepalives need a header. A SYN's window is not scaled.
            let window_len = tcp.window_len >> tcp.window_scale.unwrap_or(0);
            self.header = tcp.ack_number.map(|_| TcpRepr { window_len, ..bare_ack(tcp) });
            return Some(tcp.seq_number);
        }
        let start = self.position(tcp.seq_number);
        let end = start + tcp.segment_len() as i64;
        // smoltcp's next sequence number is `end`, but the peer expects `nxt`.
        let is_in_buffer = (self.una..=self.end).contains(&start);
        let seq = if is_in_buffer { self.seq_at(self.nxt) } else { tcp.seq_number };
        if tcp.control == TcpControl::Rst {
            return Some(seq);
        }
        let header = bare_ack(tcp);
        let advertised = |header: TcpRepr<'_>| (header.ack_number, header.window_len);
        self.ack_pending |= self.header.replace(header).map(advertised) != Some(advertised(header));
        if start == end {
            self.ack_pending = false;
            return Some(seq);
        }
        if self.is_window_closed && start == self.end && tcp.payload.len() == 1 {
            // A window probe, which smoltcp retransmits itself.
            return Some(tcp.seq_number);
        }
        // Either a keepalive, or smoltcp has missed an ACK.
        self.keepalive_pending |= end <= self.una;
        if start <= self.end && end > self.end {
            let new = tcp.payload.get((self.end - start) as usize..).unwrap_or_default();
            let enqueued = self.buffer.enqueue_slice(new);
            self.has_fin = tcp.control == TcpControl::Fin && enqueued == new.len();
            self.end += enqueued as i64 + i64::from(self.has_fin);
        }
        None
    }

    /// Requests an ACK from the peer.
    pub fn send_keepalive(&mut self) {
        self.keepalive_pending = true;
    }

    /// The last ACK for the peer, once it has been sent.
    pub fn last_ack(&self) -> Option<TcpRepr<'static>> {
        let header = self.header.filter(|_| !self.ack_pending)?;
        Some(TcpRepr { seq_number: self.seq_at(self.nxt), ..header })
    }

    /// Processes a segment from the peer.
    pub fn observe(&mut self, now: Time, tcp: &TcpRepr<'_>) {
        if tcp.control == TcpControl::Syn && self.end == 0 {
            let advertised_mss =
                tcp.max_seg_size.filter(|mss| *mss > 0).map_or(MSS_DEFAULT, usize::from);
            (self.mss, self.has_sack) =
                (advertised_mss.clamp(MSS_MIN, self.mss_max), tcp.sack_permitted);
        }
        let Some(ack) = tcp.ack_number.map(|ack| self.position(ack)) else { return };
        if self.nxt == self.end && (1..=2).contains(&(ack - self.end)) {
            // The peer has accepted a window probe, which may include the FIN.
            (self.nxt, self.end) = (ack, ack);
        }
        if !(self.una..=self.nxt).contains(&ack) {
            return;
        }
        if let Some((sent_at, true)) = self.syn.take() {
            self.rtt.add_sample(now - sent_at);
        }
        self.is_window_closed = tcp.window_len == 0;
        let is_duplicate = ack == self.una && tcp.is_empty() && !self.sent.is_empty();
        self.dup_acks =
            if ack > self.una { 0 } else { self.dup_acks.saturating_add(is_duplicate.into()) };
        if is_duplicate && !self.has_sack && self.dup_acks == DUP_THRESH {
            self.mark_lost(0);
        }
        let mut delivered = self.mark_delivered(now, self.una..ack);
        self.advance(ack);
        for (left, right) in tcp.sack_ranges.into_iter().flatten() {
            let [left, right] = [left, right].map(|seq| self.position(TcpSeqNumber(seq as i32)));
            delivered += self.mark_delivered(now, left..right);
        }
        if delivered > 0 {
            (self.timer_from, self.has_probed, self.backoff) = (now, false, 0);
            self.detect_loss(now);
            if self.is_window_limited && !self.is_fast_recovery {
                self.cubic.on_delivery(now, delivered, self.rtt.smoothed);
            }
        }
    }

    /// Marks the segments in `range` as delivered. Returns how many are newly delivered.
    fn mark_delivered(&mut self, now: Time, range: Range<i64>) -> usize {
        let first = self.sent.partition_point(|sent| sent.range.start < range.start);
        let covered = self.sent.range_mut(first..).take_while(|sent| sent.range.end <= range.end);
        let (mut count, mut sample) = (0, None);
        for sent in covered.filter(|sent| sent.state != SegmentState::Delivered) {
            self.pipe -= usize::from(sent.state == SegmentState::InFlight);
            sent.state = SegmentState::Delivered;
            count += 1;
            let rtt = now - sent.at;
            sample = (!sent.is_retransmitted).then_some(rtt);
            // A faster ACK belongs to an earlier transmission.
            if sent.order > self.rack.0 && (!sent.is_retransmitted || rtt >= self.rtt.min) {
                self.rack = (sent.order, rtt);
            }
        }
        if let Some(rtt) = sample {
            self.rtt.add_sample(rtt);
        }
        count
    }

    /// Discards everything before the cumulative ACK.
    fn advance(&mut self, ack: i64) {
        let acked = self.sent.partition_point(|sent| sent.range.end <= ack);
        self.sent.drain(..acked);
        if let Some(first) = self.sent.front_mut() {
            first.range.start = ack;
        }
        self.buffer.dequeue_allocated(self.buffer.len().min((ack - self.una) as usize));
        self.una = ack;
        self.is_fast_recovery &= ack < self.recovery_end;
    }

    /// A segment is lost if a later one has arrived, and reordering cannot explain the delay.
    fn detect_loss(&mut self, now: Time) {
        let (newest, wait) = (self.rack.0, self.rack.1 + self.rtt.min / 4);
        self.reorder_due = None;
        for index in 0..self.sent.len() {
            // First transmissions are in order, so all remaining segments were sent after the
            // newest delivered one.
            let is_candidate = |sent: &&SentSegment| sent.order <= newest || sent.is_retransmitted;
            let Some(sent) = self.sent.get(index).filter(is_candidate) else { break };
            if sent.state != SegmentState::InFlight || sent.order > newest {
                continue;
            }
            let due = sent.at + wait;
            if due <= now {
                self.mark_lost(index);
            } else {
                self.reorder_due = Some(self.reorder_due.map_or(due, |other| other.min(due)));
            }
        }
    }

    fn mark_lost(&mut self, index: usize) {
        let Some(sent) =
            self.sent.get_mut(index).filter(|sent| sent.state == SegmentState::InFlight)
        else {
            return;
        };
        sent.state = SegmentState::Lost;
        self.pipe -= 1;
        if self.una >= self.recovery_end {
            self.cubic.on_loss();
            (self.recovery_end, self.is_fast_recovery, self.may_exceed) = (self.nxt, true, true);
        }
    }

    /// The deadline of the tail loss probe or, once that has been sent, of the retransmission
    /// timer.
    fn timer_due(&self) -> Option<Time> {
        let rto = (self.rtt.rto() * (1 << self.backoff.min(10))).min(RTO_MAX);
        let margin = if self.sent.len() == 1 { DELAYED_ACK } else { PROBE_MARGIN };
        let timeout = if self.has_probed { rto } else { rto.min(self.rtt.smoothed * 2 + margin) };
        (!self.sent.is_empty()).then_some(self.timer_from + timeout)
    }

    /// When [`Sender::run_timers`] must next be called.
    pub fn due(&self) -> Option<Time> {
        self.timer_due().into_iter().chain(self.reorder_due).min()
    }

    /// Call before [`Sender::next_segment`].
    pub fn run_timers(&mut self, now: Time) {
        if self.reorder_due.is_some_and(|due| due <= now) {
            self.detect_loss(now);
        }
        if self.timer_due().is_none_or(|due| now < due) {
            return;
        }
        (self.timer_from, self.may_exceed) = (now, true);
        if !std::mem::replace(&mut self.has_probed, true) {
            // The ACK of the probe shows which segments are missing. The window is unchanged.
            if let Some(last) =
                self.sent.iter_mut().rfind(|sent| sent.state == SegmentState::InFlight)
            {
                last.state = SegmentState::Lost;
                self.pipe -= 1;
            }
            return;
        }
        if self.una >= self.recovery_end {
            self.cubic.on_loss();
        }
        self.cubic.on_timeout();
        // The peer may discard data that it has selectively acknowledged (RFC 2018, 8).
        let has_reneged =
            self.sent.front().is_some_and(|sent| sent.state == SegmentState::Delivered);
        let missing =
            self.sent.iter_mut().filter(|sent| has_reneged || sent.state == SegmentState::InFlight);
        missing.for_each(|sent| sent.state = SegmentState::Lost);
        (self.pipe, self.recovery_end, self.is_fast_recovery) = (0, self.nxt, false);
        self.backoff = self.backoff.saturating_add(1);
    }

    /// The next header to send, and the part of the buffer that [`Sender::read`] has to add as its payload.
    pub fn next_segment(&mut self, now: Time) -> Option<(TcpRepr<'static>, Range<usize>)> {
        let header = self.header?;
        let range = match self.next_retransmission(now).or_else(|| self.next_new_data(now)) {
            Some(range) => range,
            None if self.ack_pending => self.nxt..self.nxt,
            None if std::mem::take(&mut self.keepalive_pending) => {
                return Some((TcpRepr { seq_number: self.seq_at(self.una - 1), ..header }, 0..0));
            }
            None => return None,
        };
        self.ack_pending = false;
        let control = match !range.is_empty() && range.end == self.end {
            true if self.has_fin => TcpControl::Fin,
            true => TcpControl::Psh,
            false => TcpControl::None,
        };
        let offset = |position: i64| self.buffer.len().min((position - self.una) as usize);
        let header = TcpRepr { seq_number: self.seq_at(range.start), control, ..header };
        Some((header, offset(range.start)..offset(range.end)))
    }

    /// Copies buffered bytes from `offset` on.
    pub fn read(&mut self, offset: usize, payload: &mut [u8]) {
        let _ = self.buffer.read_allocated(offset, payload);
    }

    fn next_retransmission(&mut self, now: Time) -> Option<Range<i64>> {
        let may_send = std::mem::take(&mut self.may_exceed) || self.pipe < self.cubic.window();
        if !may_send || self.pipe == self.sent.len() {
            return None;
        }
        let sent = self.sent.iter_mut().find(|sent| sent.state == SegmentState::Lost)?;
        self.order += 1;
        self.pipe += 1;
        (sent.state, sent.is_retransmitted) = (SegmentState::InFlight, true);
        (sent.at, sent.order) = (now, self.order);
        Some(sent.range.clone())
    }

    /// Takes as many new segments as the window allows and one GSO packet holds.
    fn next_new_data(&mut self, now: Time) -> Option<Range<i64>> {
        if self.sent.is_empty() && self.nxt < self.end {
            if now - self.timer_from > self.rtt.rto() {
                self.cubic.on_idle();
            }
            (self.timer_from, self.has_probed) = (now, false);
        }
        let allowed = self.cubic.window().saturating_sub(self.pipe);
        self.is_window_limited = allowed == 0;
        let start = self.nxt;
        for _ in 0..allowed.min(GSO_BYTES / self.mss).min(SEGMENTS_MAX - self.sent.len()) {
            let range = self.nxt..self.end.min(self.nxt + self.mss as i64);
            if range.is_empty() {
                break;
            }
            self.nxt = range.end;
            self.order += 1;
            self.pipe += 1;
            let (order, state) = (self.order, SegmentState::InFlight);
            self.sent.push_back(SentSegment {
                range,
                at: now,
                order,
                is_retransmitted: false,
                state,
            });
        }
        (start < self.nxt).then_some(start..self.nxt)
    }
}

/// The header of `tcp` without flags and options.
fn bare_ack(tcp: &TcpRepr<'_>) -> TcpRepr<'static> {
    TcpRepr {
        src_port: tcp.src_port,
        dst_port: tcp.dst_port,
        control: TcpControl::None,
        seq_number: tcp.seq_number,
        ack_number: tcp.ack_number,
        window_len: tcp.window_len,
        window_scale: None,
        max_seg_size: None,
        sack_permitted: false,
        sack_ranges: [None; 3],
        timestamp: None,
        payload: &[],
    }
}
