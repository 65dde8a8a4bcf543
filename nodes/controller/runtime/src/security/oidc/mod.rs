//! The client of external token issuers: OpenID Connect providers and CI systems.
//!
//! ```text
//!  Issuers ─► Issuer: cached discovery document and key set ─► fetch: address guard, limits ─► the issuer
//! ```
//! Nothing is fetched at startup, so an issuer that is down never affects the controller or local users.

mod cached;
pub mod fetch;
pub mod issuer;

pub use fetch::IssuerConfig;
pub use issuer::{Issuer, Issuers, TokenSource, VerifyFailure};
