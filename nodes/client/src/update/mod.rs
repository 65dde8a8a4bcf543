//! The updater: installs a package, runs a health check, and rolls back if the check fails.
//!
//! `plan` decides the next step, `host` performs it, and `linux` runs dpkg, rpm and systemctl.
//!
//! The version that starts an update also finishes it. It saves a copy of itself and a unit that runs this copy after a
//! reboot, so a broken package cannot break its own rollback.
//!
//! The files in [`DIRECTORY`] are shared with the shell updater of version 0.2 (`deploy/package/released/update.sh`).
//! Either updater can finish an update that the other has started.

pub(crate) mod authorities;
mod failure;
mod health;
mod host;
mod linux;
mod plan;
mod status;
mod system;
#[cfg(test)]
mod tests;

pub use failure::{Failure, FailureCode};
pub use host::Download;
pub use plan::Outcome;
pub use system::PackageFormat;

use host::Host;
use plan::{Action, Step};
use std::path::Path;
use system::System;

/// The updater's state. A rollback does not restore it.
pub const DIRECTORY: &str = "/var/lib/cvlan-update";
/// The file with the controller's request that was attempted last.
pub const ASKED: &str = "asked";
/// The file with the [`Failure`] of that request.
pub const FAILED: &str = "failed";
/// The file that exists while an update is in progress.
pub const RECORD: &str = "trial";
/// The stem of the files with a [`Download`].
const DOWNLOAD: &str = "download";
/// Starts the updater that is responsible. Only packages contain it.
pub const LAUNCHER: &str = "/usr/lib/cvlan/update";

/// Finishes an interrupted update, then installs `package`. `force` also installs the running or a blocklisted version.
pub fn run(package: Option<&Path>, force: bool) -> Outcome {
    set_umask();
    let mut host = Host::new(Path::new("/"), linux::Linux::new(), package, force);
    if let Err(failure) = host.lock() {
        return Outcome::Failed(failure);
    }
    match drive(&mut host, Step::ReadRecord) {
        Outcome::Idle | Outcome::Updated if package.is_some() => drive(&mut host, Step::Inspect),
        outcome => outcome,
    }
}

/// Only root may write the updater's files, and dpkg-deb rejects a control directory with stricter permissions.
pub fn set_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
}

fn drive(host: &mut Host<impl System>, mut step: Step) -> Outcome {
    loop {
        let observation = host.perform(&step);
        match plan::next(step, observation) {
            Action::Run(next) => step = next,
            Action::Exit(outcome) => return outcome,
        }
    }
}
