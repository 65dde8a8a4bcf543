//! The admission of apps, independent of their wire protocol: keys, registration and the login in a browser.

mod keys;
mod registration;
mod ticket;

pub use keys::{import_noise_key, noise_keys, retain_noise_key};
pub use registration::{Outcome, Registration, register};
pub use ticket::{Ticket, login_server};
