//! Checks of the source tree itself: dependencies, layers, file headers and the manual.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod crates;
mod deploy;
mod files;
mod imports;
mod layers;
mod manual;
mod readme;
mod source;
mod waits;
