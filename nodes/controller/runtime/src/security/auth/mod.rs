//! Authentication: passwords, sessions, lockout and API keys.
//!
//! ```text
//!  login ─► rate limit (listener) ─► lockout ─► argon2id off the async threads ─► access + refresh token
//!  request ─► access token ─► signed by the cluster: seen before, checked here, or by a voter where the keys are not here
//!          ─► user of the state, sessions still valid ─► Caller
//!          or API key ─► its hash is in the state, it has not expired ─► Caller
//! ```
//! Invariants: an unknown name and a wrong password return the same error after the same work. A
//! token's role and tenant are never trusted; both are read from the state. Only a login or a new
//! password runs argon2id.

pub mod api_key_uses;
pub mod external_jwt;
mod hmac_provider;
pub mod jwt;
pub mod lockout;
pub mod password;
pub mod principal;
pub mod recent_logins;
pub mod session;
pub mod totp;

pub use principal::Principal;
pub use session::{Auth, PresentedCredential, Session, session_ended};
