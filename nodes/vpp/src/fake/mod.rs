//! A small VPP for tests. It speaks the real protocol, so that any client can talk to it.
//!
//! It keeps tables, routes, interfaces, ACLs, WireGuard peers and IPsec tunnels. It rejects what VPP
//! 24.10 rejects, with the same codes, and forwards no packets. It supports no other messages: a
//! client that requires them gets an error when it connects.
//!
//! VPP accepts some requests that harm it, up to a crash. The fake accepts them too, and
//! [`Fake::mistakes`] lists them.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use vpp_api_client::{Client, fake::Fake, ip};
//!
//! let directory = tempfile::tempdir()?;
//! let fake = Fake::start(directory.path().join("api.sock"))?;
//! let vpp = Client::connect(fake.path(), &[ip::API]).await?;
//! assert_eq!(vpp.dump(ip::IpTableDump {}).await?.len(), 2);
//! assert!(fake.mistakes().is_empty());
//! # Ok(())
//! # }
//! ```

mod acl;
mod handlers;
mod interfaces;
mod ipsec;
mod model;
mod routes;
mod server;
mod stats;
mod wireguard;

pub use server::Fake;
pub use stats::FakeStats;
