//! Tables, JSON, prompts and QR codes.

pub mod diff;
pub mod print;
pub mod prompt;
pub mod qr;
