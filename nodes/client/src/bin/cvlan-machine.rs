//! The multi-call binary shipped in releases. It runs `cvland`, `cvlan-ctrl` or `cvlancli`,
//! depending on the name it is invoked by.
//!
//! The three share most of their code, so one binary halves the disk usage and lets both daemons
//! share memory pages.

#[path = "cvlan-ctrl.rs"]
mod cvlan_ctrl;
#[path = "cvlancli.rs"]
mod cvlancli;
#[path = "cvland.rs"]
mod cvland;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let argv0 = std::env::args_os().next().unwrap_or_default();
    match Path::new(&argv0).file_stem().and_then(|name| name.to_str()) {
        Some("cvland") => cvland::main(),
        Some("cvlan-ctrl") => cvlan_ctrl::main(),
        Some("cvlancli") => cvlancli::main(),
        _ => {
            eprintln!(
                "This is a multi-call binary. Invoke it as cvland, cvlan-ctrl or cvlancli, \
                 through a link or by renaming it."
            );
            ExitCode::from(2)
        }
    }
}
