//! Tables, JSON, prompts and QR codes.

pub mod cell;
pub mod diff;
pub mod noun;
pub mod print;
pub mod prompt;
pub mod qr;
