//! Empty: the manifest explains what this crate is for.
