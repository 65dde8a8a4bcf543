//! The updater's state machine, without I/O.
//!
//! ```text
//!  inspect ─► prepare ─► [installing] ─► [installed] ─► health check ─► [kept] ─► clean up
//!                              └──────────────┴──────────────┴─► [RollingBack] ─► rollback ─► clean up
//! ```
//! A [`Record`], shown in brackets, is on disk. Every step between two records is safe to repeat.

use super::LAUNCHER;
use super::failure::{Failure, FailureCode};

/// The name of the machine's package.
pub const PACKAGE: &str = "cvlan";

/// The progress that survives a reboot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    Installing,
    Installed,
    Kept,
    RollingBack { reason: String },
}

impl Record {
    pub fn encode(&self) -> String {
        match self {
            Self::Installing => "installing\n".to_owned(),
            Self::Installed => "installed\n".to_owned(),
            Self::Kept => "kept\n".to_owned(),
            Self::RollingBack { reason } => format!("back: {reason}\n"),
        }
    }

    /// Unknown text counts as an interrupted installation, which leads to a rollback.
    pub fn decode(text: &str) -> Self {
        match text.trim_end() {
            "installed" => Self::Installed,
            "kept" => Self::Kept,
            text => match text.strip_prefix("back:") {
                Some(reason) => Self::RollingBack { reason: reason.trim_start().to_owned() },
                None => Self::Installing,
            },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    ReadRecord,
    /// Copies the package into the updater's directory, and examines the copy.
    Inspect,
    /// Stores a package of the running version for a later rollback.
    AdoptPackage,
    Prepare(Preparation),
    Install,
    RecordInstalled,
    /// Fails if the package was removed or replaced since its installation.
    VerifyInstalled,
    CheckHealth,
    Blocklist {
        reason: String,
    },
    RecordKept,
    /// Makes the new package the target of the next rollback.
    Commit,
    Rollback {
        stage: Rollback,
        reason: String,
    },
    /// Reports a failed rollback, and keeps every file that the next attempt needs.
    Suspend(Failure),
    /// Removes the package from the blocklist, and reports the failure.
    Unblock(Failure),
    CleanUp(Outcome),
}

/// In the order of execution. None of these changes the running version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preparation {
    RollbackPackage,
    FindWitnesses,
    BackUpState,
    SaveUpdater,
    ReserveSpace,
    Record,
}

/// In the order of execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollback {
    Record,
    /// The old `cvlan-ctrl` must not start with the state of the new one. `cvland` keeps forwarding.
    StopControl,
    Install,
    StopDaemons,
    /// The old version may be unable to read what the new one has written.
    RestoreState,
    Report,
    CleanUp,
    StartDaemons,
    CheckHealth,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    Done,
    Failed(String),
    /// Staging or installation failed, and the old version is still completely installed.
    Unchanged(String),
    /// An administrator has removed the package, so the step was not performed.
    Uninstalled,
    Interrupted(Record),
    Candidate(Candidate),
}

/// The facts that decide whether an update starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub path: String,
    /// `NAME VERSION`; `None` if the file is damaged.
    pub label: Option<String>,
    pub force: bool,
    pub is_installed: bool,
    pub is_held: bool,
    pub is_blocklisted: bool,
    pub is_connected: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Run(Step),
    Exit(Outcome),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No update was in progress.
    Idle,
    AlreadyInstalled,
    Updated,
    Failed(Failure),
}

impl Outcome {
    /// 1 after a rollback, 2 if nothing has changed.
    pub fn exit_status(&self) -> u8 {
        let Self::Failed(failure) = self else { return 0 };
        match failure.code {
            FailureCode::RolledBack | FailureCode::Inconclusive | FailureCode::RollbackFailed => 1,
            _ => 2,
        }
    }
}

/// Decides what follows `step`, given its result.
pub fn next(step: Step, observation: Observation) -> Action {
    use Observation::{Failed, Interrupted, Unchanged};
    Action::Run(match (step, observation) {
        (_, Observation::Uninstalled) => abort(
            FailureCode::NotPackaged,
            "the package cvlan was removed, so the update is cancelled",
        ),

        (Step::ReadRecord, Interrupted(record)) => resume(record),
        (Step::ReadRecord, _) => return Action::Exit(Outcome::Idle),

        (Step::Inspect, Observation::Candidate(candidate)) => admit(&candidate),
        (Step::Inspect, Failed(error)) => abort(FailureCode::InvalidPackage, error),
        (Step::Inspect, Unchanged(error)) => {
            abort(FailureCode::BackupFailed, format!("nothing has changed: {error}"))
        }
        (Step::Inspect, _) => Step::CleanUp(Outcome::Idle),
        (Step::AdoptPackage, _) => Step::CleanUp(Outcome::AlreadyInstalled),

        (Step::Prepare(Preparation::RollbackPackage), Failed(error)) => {
            abort(FailureCode::NoRollbackPackage, error)
        }
        (Step::Prepare(_), Failed(error)) => abort(
            FailureCode::BackupFailed,
            format!("cannot prepare a rollback, so nothing has changed: {error}"),
        ),
        (Step::Prepare(done), _) => after_preparation(done),

        (Step::Install, Unchanged(error)) => abort(
            FailureCode::InstallFailed,
            format!("the package cannot be installed, and nothing has changed: {error}"),
        ),
        (Step::Install, Failed(error)) => {
            roll_back(format!("the new package could not be installed: {error}"))
        }
        (Step::Install, _) => Step::RecordInstalled,
        // If a record cannot be written, the previous one stays. It leads to a rollback or to another health check.
        (Step::RecordInstalled, _) => Step::VerifyInstalled,
        (Step::VerifyInstalled, Failed(reason)) => roll_back(reason),
        (Step::VerifyInstalled, _) => Step::CheckHealth,
        (Step::CheckHealth, Failed(reason)) => Step::Blocklist { reason },
        (Step::CheckHealth, _) => Step::RecordKept,
        (Step::Blocklist { reason }, _) => roll_back(reason),
        (Step::RecordKept, _) => Step::Commit,
        (Step::Commit, _) => Step::CleanUp(Outcome::Updated),

        (Step::Rollback { stage, reason }, observation) => {
            return after_rollback(stage, reason, observation);
        }
        (Step::Suspend(failure) | Step::Unblock(failure), _) => {
            return Action::Exit(Outcome::Failed(failure));
        }
        (Step::CleanUp(outcome), _) => return Action::Exit(outcome),
    })
}

fn resume(record: Record) -> Step {
    match record {
        Record::Installing => roll_back("the installation was interrupted".to_owned()),
        Record::Installed => Step::VerifyInstalled,
        Record::Kept => Step::Commit,
        Record::RollingBack { reason } => roll_back(reason),
    }
}

fn admit(candidate: &Candidate) -> Step {
    let label = candidate.label.as_deref().unwrap_or("a damaged file");
    if label.split(' ').next() != Some(PACKAGE) {
        let detail = format!("{} is not the package {PACKAGE}, but {label}", candidate.path);
        abort(FailureCode::InvalidPackage, detail)
    } else if candidate.is_installed && !candidate.force {
        Step::AdoptPackage
    } else if candidate.is_held {
        let detail =
            "the package cvlan is held on this machine; release it with `apt-mark unhold cvlan`";
        abort(FailureCode::Held, detail)
    } else if candidate.is_blocklisted && !candidate.force {
        let detail = "this package has failed a health check before; delete /var/lib/cvlan-update/refused to retry it";
        abort(FailureCode::Blocklisted, detail)
    } else if !candidate.is_connected {
        let detail = "this machine is not connected, so no version can pass the health check; see `cvlancli status`";
        abort(FailureCode::NotConnected, detail)
    } else {
        Step::Prepare(Preparation::RollbackPackage)
    }
}

fn after_preparation(done: Preparation) -> Step {
    Step::Prepare(match done {
        Preparation::RollbackPackage => Preparation::FindWitnesses,
        Preparation::FindWitnesses => Preparation::BackUpState,
        Preparation::BackUpState => Preparation::SaveUpdater,
        Preparation::SaveUpdater => Preparation::ReserveSpace,
        Preparation::ReserveSpace => Preparation::Record,
        Preparation::Record => return Step::Install,
    })
}

fn after_rollback(done: Rollback, reason: String, observation: Observation) -> Action {
    let suspend = |problem: &str, error: &str| {
        let detail = format!("{reason}; {problem}: {error}; to retry, run {LAUNCHER} or reboot");
        Action::Run(Step::Suspend(Failure::new(FailureCode::RollbackFailed, detail)))
    };
    let stage = match (done, observation) {
        (Rollback::Record, _) => Rollback::StopControl,
        (Rollback::StopControl, _) => Rollback::Install,
        (Rollback::Install, Observation::Failed(error)) => {
            return suspend("the old package cannot be installed", &error);
        }
        (Rollback::Install, _) => Rollback::StopDaemons,
        (Rollback::StopDaemons, _) => Rollback::RestoreState,
        (Rollback::RestoreState, Observation::Failed(error)) => {
            return suspend("the old state cannot be restored", &error);
        }
        (Rollback::RestoreState, _) => Rollback::Report,
        (Rollback::Report, _) => Rollback::CleanUp,
        (Rollback::CleanUp, _) => Rollback::StartDaemons,
        (Rollback::StartDaemons, _) => Rollback::CheckHealth,
        // The network or the controller is the likely cause, so the package may pass later.
        (Rollback::CheckHealth, Observation::Failed(error)) => {
            let detail = format!(
                "rolled back, but the old version fails the health check too: {error}; retry when the machine is connected"
            );
            return Action::Run(Step::Unblock(Failure::new(FailureCode::Inconclusive, detail)));
        }
        (Rollback::CheckHealth, _) => return Action::Exit(Outcome::Failed(rolled_back(&reason))),
    };
    Action::Run(Step::Rollback { stage, reason })
}

pub fn rolled_back(reason: &str) -> Failure {
    Failure::new(FailureCode::RolledBack, format!("{reason}; rolled back to the old version"))
}

fn roll_back(reason: String) -> Step {
    Step::Rollback { stage: Rollback::Record, reason }
}

/// Ends an update that has not changed the running version.
fn abort(code: FailureCode, detail: impl Into<String>) -> Step {
    Step::CleanUp(Outcome::Failed(Failure::new(code, detail)))
}
