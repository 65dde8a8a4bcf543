//! Tables, JSON, prompts and QR codes.

pub mod print;
pub mod prompt;
pub mod qr;
