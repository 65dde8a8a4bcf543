//! Checks of the source tree itself: dependencies, layers, file sizes, names and vocabulary.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod crates;
mod files;
mod glossary;
mod imports;
mod layers;
mod manual;
mod names;
mod source;
