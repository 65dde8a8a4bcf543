//! Tools that every other folder uses: problems, the clock, random numbers, PEM, limits, counters.
//! Imports nothing of the controller.

pub mod blocking;
pub mod causes;
pub mod clock;
pub mod counters;
pub mod disk;
pub mod pem;
pub mod problem;
pub mod proxy;
pub mod quota;
pub(crate) mod random;
pub mod rate_limits;
pub mod recent_log;
pub mod tls;
pub mod urls;
