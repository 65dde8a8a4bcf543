//! `make ui` builds the web UI into ui/dist, which is checked in and embedded from there. cargo
//! never runs npm.

fn main() {
    println!("cargo::rerun-if-changed=../../../ui/dist");
    println!("cargo::rerun-if-changed=build.rs");
}
