//! Virtual time in microseconds, on Tokio's paused clock.
//!
//! Tokio's timers have a resolution of one millisecond, but a disk or a network is faster than that.
//! One virtual microsecond therefore lasts one millisecond on Tokio's clock.

use openraft::Instant;
use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

/// Tokio's time per virtual time.
const SCALE: u32 = 1000;

/// The first instant. It leaves room to subtract a timeout from the current time.
const START: SimInstant = SimInstant(Duration::from_hours(24));

/// Later deadlines are never reached, and would overflow Tokio's clock.
const HORIZON: Duration = Duration::from_hours(10 * 24);

thread_local! {
    /// Tokio's time at [`START`], while this thread runs a simulation.
    static ORIGIN: Cell<Option<tokio::time::Instant>> = const { Cell::new(None) };
}

/// A guard under which this thread has virtual time.
pub(super) struct TimeScope(());

impl TimeScope {
    pub(super) fn enter(origin: tokio::time::Instant) -> Self {
        ORIGIN.set(Some(origin));
        Self(())
    }
}

impl Drop for TimeScope {
    fn drop(&mut self) {
        ORIGIN.set(None);
    }
}

/// Virtual time since the start, µs; 0 outside a simulation.
pub fn now_us() -> u64 {
    ORIGIN.get().map_or(0, |origin| (origin.elapsed() / SCALE).as_micros() as u64)
}

/// A point in virtual time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(Duration);

impl SimInstant {
    /// The same point on Tokio's clock.
    pub(super) fn to_tokio(self) -> tokio::time::Instant {
        let origin = ORIGIN.get().unwrap_or_else(tokio::time::Instant::now);
        origin + (self - START).min(HORIZON) * SCALE
    }
}

impl Instant for SimInstant {
    fn now() -> Self {
        START + Duration::from_micros(now_us())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for SimInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl Sub for SimInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}
