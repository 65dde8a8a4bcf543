//! The congestion window (CUBIC, RFC 9438) and the round-trip time (RFC 6298) of a connection.

use smoltcp::time::{Duration as Span, Instant as Time};

const BETA: f64 = 0.7;
const C: f64 = 0.4;
const ALPHA: f64 = 3.0 * (1.0 - BETA) / (1.0 + BETA);
/// In segments (RFC 6928).
const INITIAL_WINDOW: f64 = 10.0;
const RTO_INITIAL: Span = Span::from_secs(1);
/// Minimum margin of the RTO over the round-trip time, as in Linux.
const RTO_MARGIN: Span = Span::from_millis(200);

/// All windows are in segments.
pub(super) struct Cubic {
    cwnd: f64,
    ssthresh: f64,
    w_max: f64,
    w_est: f64,
    /// When congestion avoidance began, and its K in seconds.
    epoch: Option<(Time, f64)>,
}

impl Default for Cubic {
    fn default() -> Self {
        Self { cwnd: INITIAL_WINDOW, ssthresh: f64::MAX, w_max: 0.0, w_est: 0.0, epoch: None }
    }
}

impl Cubic {
    pub fn window(&self) -> usize {
        self.cwnd as usize
    }

    /// Grows the window for `segments` that were delivered while it limited the sender.
    pub fn on_delivery(&mut self, now: Time, segments: usize, rtt: Span) {
        let acked = segments as f64;
        if self.cwnd < self.ssthresh {
            self.cwnd = (self.cwnd + acked).min(self.ssthresh);
            return;
        }
        if self.epoch.is_none() {
            (self.w_est, self.w_max) = (self.cwnd, self.w_max.max(self.cwnd));
        }
        let (began, k) = *self.epoch.get_or_insert((now, ((self.w_max - self.cwnd) / C).cbrt()));
        let t = (now + rtt - began).total_micros() as f64 / 1e6;
        let target = (C * (t - k).powi(3) + self.w_max).clamp(self.cwnd, 1.5 * self.cwnd);
        let alpha = if self.w_est < self.w_max { ALPHA } else { 1.0 };
        self.w_est += alpha * acked / self.cwnd;
        self.cwnd = self.w_est.max(self.cwnd + (target - self.cwnd) * acked / self.cwnd);
    }

    /// Call once per window, regardless of the number of losses.
    pub fn on_loss(&mut self) {
        let convergence = if self.cwnd < self.w_max { (1.0 + BETA) / 2.0 } else { 1.0 };
        self.w_max = self.cwnd * convergence;
        self.ssthresh = (self.cwnd * BETA).max(2.0);
        (self.cwnd, self.epoch) = (self.ssthresh, None);
    }

    /// Restarts slow start after a retransmission timeout.
    pub fn on_timeout(&mut self) {
        (self.cwnd, self.epoch) = (1.0, None);
    }

    /// After an idle period the window no longer reflects the path (RFC 5681, 4.1).
    pub fn on_idle(&mut self) {
        self.ssthresh = self.ssthresh.max(0.75 * self.cwnd);
        (self.cwnd, self.epoch) = (self.cwnd.min(INITIAL_WINDOW), None);
    }
}

/// All times are zero before the first sample.
#[derive(Default)]
pub(super) struct RoundTrip {
    is_measured: bool,
    pub smoothed: Span,
    variance: Span,
    pub min: Span,
}

impl RoundTrip {
    pub fn add_sample(&mut self, rtt: Span) {
        if !std::mem::replace(&mut self.is_measured, true) {
            (self.smoothed, self.variance, self.min) = (rtt, rtt / 2, rtt);
            return;
        }
        let error = self.smoothed.max(rtt) - self.smoothed.min(rtt);
        self.variance = (self.variance * 3 + error) / 4;
        self.smoothed = (self.smoothed * 7 + rtt) / 8;
        self.min = self.min.min(rtt);
    }

    /// The retransmission timeout, without backoff.
    pub fn rto(&self) -> Span {
        match self.is_measured {
            true => self.smoothed + RTO_MARGIN.max(self.variance * 4),
            false => RTO_INITIAL,
        }
    }
}
