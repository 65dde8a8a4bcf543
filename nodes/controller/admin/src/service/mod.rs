//! The operations of the admin API. A handler is `async fn(Call<Operation>) -> Reply<Message>`, and knows no HTTP.
//!
//! The listener has checked the route's permission; `decide` checks it again against the head.

pub mod call;
pub mod collection;
pub mod delivery;
pub mod history;
pub mod jobs;
pub mod maintenance;
pub mod observations;
mod planning;
pub mod policy;
pub mod remedy;
pub mod replay;
pub mod resources;
pub mod status;
