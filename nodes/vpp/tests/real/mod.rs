//! A real VPP for the tests of any crate, and a connection to its API.

use std::ffi::OsString;
use std::path::Path;

pub use cvlan_testkit::RealVpp;
use cvlan_testkit::{skip, until};
use vpp_api_client::{Api, Client, Error};

/// Returns the binary, or reports the skipped tests.
pub fn program(tests: &str) -> Option<OsString> {
    let program = RealVpp::program();
    if program.is_none() {
        skip(&format!("{tests}: set VPP_BIN to the program `vpp` of 24.10"));
    }
    program
}

/// Connects to the VPP in this directory, which may still be starting.
pub async fn connect(dir: &Path, apis: &[Api]) -> Client {
    until("VPP listens", async || match Client::connect(dir.join("api.sock"), apis).await {
        Err(error @ Error::Unreachable { .. }) => Err(error.to_string()),
        connected => Ok(connected.unwrap()),
    })
    .await
}
