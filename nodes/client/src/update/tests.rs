//! The updater against a model of a machine, with real files in a temporary directory, and against the released script.

use super::health;
use super::host::{Host, RESUME_UNIT, SAVED_UPDATER};
use super::linux::classify_install_error;
use super::plan::{self, Action, Record, Rollback, Step};
use super::status::{AgentStatus, Peer};
use super::system::{InstallError, System};
use super::{ASKED, DIRECTORY, Download, FAILED, Failure, FailureCode, Outcome, RECORD, drive};
use crate::ctrl::status::{PeerStatus, Status};
use crate::lock;
use anyhow::{Result, bail};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

const OLD: &str = "cvlan 1";
const NEW: &str = "cvlan 2";
const REQUEST: &str = "7 2";
const RELEASED_SCRIPT: &str = "../../deploy/package/released/update.sh";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Defect {
    #[default]
    None,
    /// The new package's maintainer script fails.
    BrokenPackage,
    NoDataPlane,
    /// The new version connects, but forwards no packet.
    DropsPackets,
    /// The new version disconnects every eighth second.
    Flaps,
    /// The new version has no data plane, and the old package cannot be installed.
    BrokenRollback,
    /// The controller is unreachable from the first installation on.
    Outage,
}

/// A package file contains its label. A running version writes its label into the database.
#[derive(Default)]
struct Model {
    root: std::path::PathBuf,
    defect: Defect,
    /// `None` after an incomplete installation.
    installed: Option<String>,
    installations: usize,
    is_stopped: bool,
    is_held: bool,
    is_offline: bool,
    blocks_pings: bool,
    cannot_repack: bool,
    cannot_copy: bool,
    locked_until: Duration,
    /// The time from which the package is removed.
    removed_at: Option<Duration>,
    now: Duration,
}

impl Model {
    fn has(&self, defect: Defect) -> bool {
        self.defect == defect && self.installed.as_deref() == Some(NEW)
    }

    fn database(&self) -> Option<String> {
        fs::read_to_string(self.root.join("var/lib/cvlan/state.db")).ok()
    }

    fn restart(&mut self) {
        self.is_stopped = false;
        if self.installed.as_deref() == Some(NEW) {
            fs::write(self.root.join("var/lib/cvlan/state.db"), NEW).unwrap();
        }
    }
}

impl System for Model {
    fn package_label(&self, file: &Path) -> Option<String> {
        fs::read_to_string(file).ok().filter(|label| !label.is_empty())
    }
    fn installed_label(&self) -> Option<String> {
        self.installed.clone()
    }
    fn is_held(&self) -> bool {
        self.is_held
    }
    fn install(&mut self, file: &Path) -> Result<(), InstallError> {
        if self.now < self.locked_until {
            return Err(InstallError::Locked("locked".into()));
        }
        let label = self.package_label(file).expect("the package exists");
        self.installations += 1;
        self.is_offline |= self.defect == Defect::Outage;
        match (self.defect, label.as_str()) {
            (Defect::BrokenPackage, NEW) => self.installed = None,
            (Defect::BrokenRollback, OLD) => {}
            _ => {
                self.installed = Some(label);
                self.restart();
                return Ok(());
            }
        }
        Err(InstallError::Failed("postinst failed".into()))
    }
    fn repack(&self, _: &Path, output: &Path) -> Result<()> {
        match &self.installed {
            Some(label) if !self.cannot_repack => Ok(fs::write(output, label)?),
            _ => bail!("cannot repack"),
        }
    }
    fn stop_control(&mut self) {
        self.is_stopped = true;
    }
    fn start_control(&mut self) {
        self.restart();
    }
    fn stop_daemons(&mut self) {
        self.is_stopped = true;
    }
    fn start_daemons(&mut self) {
        self.restart();
    }
    fn reload_units(&mut self) {}
    fn status(&self) -> Option<AgentStatus> {
        // A version cannot read the database of another one.
        (!self.is_stopped && self.installed.is_some() && self.database() == self.installed).then(
            || {
                let is_flapping = self.has(Defect::Flaps) && self.now.as_secs().is_multiple_of(8);
                let is_down = self.has(Defect::NoDataPlane) || self.has(Defect::BrokenRollback);
                let path = if self.has(Defect::DropsPackets) { "unreached" } else { "direct" };
                AgentStatus {
                    down: None,
                    connected: !self.is_offline && !is_flapping,
                    data_plane: (!is_down).then(|| "1.1".to_owned()),
                    peers: vec![Peer { node_id: "peer".into(), path: path.into() }],
                }
            },
        )
    }
    fn ping(&self, _: &str) -> bool {
        !self.blocks_pings && !self.has(Defect::DropsPackets)
    }
    fn copy_directory(&self, directory: &Path, parent: &Path) -> Result<()> {
        anyhow::ensure!(!self.cannot_copy, "no space left");
        let copy = parent.join(directory.file_name().unwrap());
        fs::create_dir_all(&copy)?;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            fs::copy(entry.path(), copy.join(entry.file_name()))?;
        }
        Ok(())
    }
    fn copy_program(&self, to: &Path) -> Result<()> {
        Ok(fs::write(to, self.installed.as_deref().unwrap())?)
    }
    fn sync(&self, _: &Path) -> std::io::Result<()> {
        Ok(())
    }
    fn sync_all(&self) {}
    fn now(&self) -> Duration {
        self.now
    }
    // Real time: none passes, because this clock is simulated.
    fn sleep(&mut self, duration: Duration) {
        self.now += duration;
        if self.removed_at.is_some_and(|at| at <= self.now) {
            self.installed = None;
            fs::write(self.root.join("var/lib/cvlan-update/lock"), [0]).unwrap();
        }
    }
    fn log(&self, _: &str) {}
}

struct Machine {
    root: tempfile::TempDir,
    host: Host<Model>,
}

impl Machine {
    fn new(defect: Defect) -> Self {
        // Thousands of runs are quicker in memory.
        let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        for (name, content) in [
            ("var/lib/cvlan/state.db", OLD),
            ("var/lib/cvland/wg.key", "key"),
            ("var/lib/cvlan-update/asked", REQUEST),
            ("package", NEW),
        ] {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        let installed = Some(OLD.to_owned());
        let model = Model { root: root.path().into(), defect, installed, ..Model::default() };
        let host = Host::new(root.path(), model, Some(&root.path().join("package")), false);
        Self { root, host }
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.host.file(name)).ok()
    }

    fn update(&mut self) -> Outcome {
        drive(&mut self.host, Step::Inspect)
    }

    fn resume(&mut self) -> Outcome {
        drive(&mut self.host, Step::ReadRecord)
    }

    /// Loses the updater's memory, and starts the daemons.
    fn reboot(&mut self, force: bool) {
        let model = std::mem::take(&mut self.host.system);
        self.host =
            Host::new(self.root.path(), model, Some(&self.root.path().join("package")), force);
        self.host.system.restart();
        if self.read(RECORD).is_some() {
            let saved = fs::read_to_string(self.host.path(SAVED_UPDATER).join("cvlancli"));
            assert_eq!(saved.unwrap(), OLD, "the old version resumes the update");
            assert!(self.host.path(RESUME_UNIT).exists());
        }
    }

    /// Cuts the power before or inside a step, counted by `cut`. Returns false if the updater ends first.
    fn interrupt(&mut self, mut step: Step, cut: usize) -> bool {
        let mut points = 0..cut;
        while points.next().is_some() {
            let is_install =
                matches!(step, Step::Install | Step::Rollback { stage: Rollback::Install, .. });
            let is_restore = matches!(step, Step::Rollback { stage: Rollback::RestoreState, .. });
            if (is_install || is_restore) && points.next().is_none() {
                match is_install {
                    true => self.host.system.installed = None,
                    false => drop(fs::remove_dir_all(self.host.path("/var/lib/cvland"))),
                }
                break;
            }
            let observation = self.host.perform(&step);
            match plan::next(step, observation) {
                Action::Run(next) => step = next,
                Action::Exit(_) => return false,
            }
        }
        self.reboot(false);
        true
    }

    /// The version runs with its own state, and is the target of the next rollback.
    fn assert_settled(&self, version: &str, case: &str) {
        let model = &self.host.system;
        assert_eq!(model.installed.as_deref(), Some(version), "{case}");
        assert_eq!(model.database().as_deref(), Some(version), "{case}");
        assert!(!model.is_stopped && self.host.path("/var/lib/cvland/wg.key").exists(), "{case}");
        assert_eq!(self.read(RECORD), None, "{case}");
        if model.installations > 0 {
            assert_eq!(self.read("installed").as_deref(), Some(version), "{case}");
            for name in ["new", "state", "reserve"] {
                assert!(!self.host.file(name).exists(), "{case}: {name}");
            }
            assert!(!self.host.path(SAVED_UPDATER).exists(), "{case}");
            assert!(!self.host.path(RESUME_UNIT).exists(), "{case}");
        }
    }

    fn reported(&self) -> Option<FailureCode> {
        Some(Failure::decode(&self.read(FAILED)?, &self.read(ASKED)?)?.code)
    }
}

fn failure_code(outcome: &Outcome) -> Option<FailureCode> {
    match outcome {
        Outcome::Failed(failure) => Some(failure.code),
        _ => None,
    }
}

/// Interrupts an update at every point, and its resumption at every point or not at all.
fn check_interruptions(defect: Defect) {
    let mut runs = 0;
    'first: for first in 0..50 {
        for second in 0..50 {
            let case = format!("{defect:?}, cuts {first} and {second}");
            let mut machine = Machine::new(defect);
            if !machine.interrupt(Step::Inspect, first) {
                break 'first;
            }
            let record = machine.read(RECORD).map(|text| Record::decode(&text));
            let was_new = machine.host.system.installed.as_deref() == Some(NEW);
            let is_cut_twice = machine.interrupt(Step::ReadRecord, second);
            if is_cut_twice {
                machine.resume();
            }
            if defect == Defect::BrokenRollback && record.is_some() {
                assert_eq!(machine.reported(), Some(FailureCode::RollbackFailed), "{case}");
                assert!(!machine.host.system.is_stopped, "{case}");
                machine.host.system.defect = Defect::NoDataPlane;
                assert_eq!(machine.resume().exit_status(), 1, "{case}");
            }
            let is_kept = defect == Defect::None && was_new && record != Some(Record::Installing);
            machine.assert_settled(if is_kept { NEW } else { OLD }, &case);
            let is_rolled_back = !is_kept && machine.host.system.installations > 0;
            assert_eq!(
                machine.reported(),
                is_rolled_back.then_some(FailureCode::RolledBack),
                "{case}"
            );
            runs += 1;
            if !is_cut_twice {
                break;
            }
        }
    }
    assert!(runs > 60, "only {runs} runs");
}

#[test]
fn an_interrupted_good_update_is_kept_or_rolled_back() {
    check_interruptions(Defect::None);
}

#[test]
fn an_interrupted_broken_package_is_rolled_back() {
    check_interruptions(Defect::BrokenPackage);
}

#[test]
fn an_interrupted_unhealthy_version_is_rolled_back() {
    check_interruptions(Defect::NoDataPlane);
}

#[test]
fn an_interrupted_failing_rollback_completes_after_the_repair() {
    check_interruptions(Defect::BrokenRollback);
}

#[test]
fn the_health_check_decides_with_and_without_pings() {
    use FailureCode::{Blocklisted, Inconclusive, NotConnected, RolledBack};
    for (defect, first, second) in [
        (Defect::None, None, None),
        (Defect::BrokenPackage, Some(RolledBack), Some(RolledBack)),
        (Defect::NoDataPlane, Some(RolledBack), Some(Blocklisted)),
        (Defect::DropsPackets, Some(RolledBack), Some(Blocklisted)),
        (Defect::Flaps, Some(RolledBack), Some(Blocklisted)),
        (Defect::Outage, Some(Inconclusive), Some(NotConnected)),
    ] {
        for blocks_pings in [false, true] {
            let case = format!("{defect:?}, {blocks_pings}");
            let mut machine = Machine::new(defect);
            machine.host.system.blocks_pings = blocks_pings;
            assert_eq!(
                (failure_code(&machine.update()), machine.reported()),
                (first, first),
                "{case}"
            );
            machine.assert_settled(if first.is_none() { NEW } else { OLD }, &case);
            assert_eq!(failure_code(&machine.update()), second, "{case}");
        }
    }
}

#[test]
fn a_controllers_request_overrides_the_blocklist() {
    let mut machine = Machine::new(Defect::NoDataPlane);
    machine.update();
    machine.host.system.defect = Defect::None;
    machine.reboot(true);
    assert_eq!((machine.update(), machine.reported()), (Outcome::Updated, None));
}

#[test]
fn a_refused_update_changes_nothing() {
    type Setup = fn(&mut Model);
    let cases: [(Setup, FailureCode); 8] = [
        (|model| fs::remove_file(model.root.join("package")).unwrap(), FailureCode::InvalidPackage),
        (|model| fs::write(model.root.join("package"), "").unwrap(), FailureCode::InvalidPackage),
        (
            |model| fs::write(model.root.join("package"), "cvlan-gateway 2").unwrap(),
            FailureCode::InvalidPackage,
        ),
        (|model| model.is_held = true, FailureCode::Held),
        (|model| model.is_offline = true, FailureCode::NotConnected),
        (|model| model.cannot_repack = true, FailureCode::NoRollbackPackage),
        (|model| model.cannot_copy = true, FailureCode::BackupFailed),
        (|model| model.locked_until = Duration::from_secs(70), FailureCode::InstallFailed),
    ];
    for (setup, code) in cases {
        let mut machine = Machine::new(Defect::None);
        setup(&mut machine.host.system);
        let outcome = machine.update();
        assert_eq!((failure_code(&outcome), outcome.exit_status()), (Some(code), 2));
        assert_eq!(machine.host.system.installations, 0);
        machine.assert_settled(OLD, &format!("{code}"));
    }
}

#[test]
fn the_running_version_is_only_stored_for_a_rollback() {
    let mut machine = Machine::new(Defect::None);
    fs::write(machine.root.path().join("package"), OLD).unwrap();
    assert_eq!(machine.update(), Outcome::AlreadyInstalled);
    assert_eq!(
        (machine.read("installed").as_deref(), machine.host.system.installations),
        (Some(OLD), 0)
    );
}

#[test]
fn a_rollback_waits_for_another_package_manager_and_excludes_other_updaters() {
    let mut machine = Machine::new(Defect::NoDataPlane);
    assert!(machine.interrupt(Step::Inspect, 10));
    assert_eq!(machine.read(RECORD).as_deref(), Some("installed\n"));
    machine.host.system.locked_until = Duration::from_secs(1000);
    machine.host.lock().unwrap();
    assert_eq!(machine.host.lock().unwrap_err().code, FailureCode::Busy);
    assert_eq!(failure_code(&machine.resume()), Some(FailureCode::RolledBack));
    machine.assert_settled(OLD, "locked");
}

#[test]
fn a_removal_cancels_the_update() {
    // During the health check, and while the removal holds the package database.
    for (locked_seconds, installations) in [(0, 1), (10, 0)] {
        let mut machine = Machine::new(Defect::None);
        machine.host.lock().unwrap();
        machine.host.system.locked_until = Duration::from_secs(locked_seconds);
        machine.host.system.removed_at = Some(Duration::from_secs(4));
        assert_eq!(failure_code(&machine.update()), Some(FailureCode::NotPackaged));
        let model = &machine.host.system;
        assert_eq!((model.installed.as_deref(), model.installations), (None, installations));
        assert!(!machine.host.file(RECORD).exists() && !machine.host.file("state").exists());
    }
}

#[test]
fn an_earlier_removal_does_not_cancel_an_update() {
    let mut machine = Machine::new(Defect::None);
    fs::write(machine.host.file("lock"), [0]).unwrap();
    machine.host.lock().unwrap();
    assert_eq!(machine.update(), Outcome::Updated);
}

#[test]
fn the_rollback_package_is_private_whatever_the_mode_of_its_source() {
    for label in [OLD, NEW] {
        let mut machine = Machine::new(Defect::None);
        for file in [machine.root.path().join("package"), machine.host.file("new")] {
            fs::write(&file, label).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        }
        assert_eq!(machine.update().exit_status(), 0);
        let mode = fs::metadata(machine.host.file("installed")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{label}");
    }
}

#[test]
fn the_inspected_package_is_installed_and_a_concurrent_download_is_kept() {
    let mut machine = Machine::new(Defect::None);
    let concurrent = Download::store(&machine.host.path(DIRECTORY), b"cvlan 3").unwrap();
    let stale = machine.host.file("download.0");
    fs::File::create(&stale).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let observation = machine.host.perform(&Step::Inspect);
    let Action::Run(step) = plan::next(Step::Inspect, observation) else { panic!("refused") };
    fs::write(machine.root.path().join("package"), "uninspected 1").unwrap();
    assert_eq!(drive(&mut machine.host, step), Outcome::Updated);
    machine.assert_settled(NEW, "replaced");
    let path = concurrent.path().to_owned();
    assert!(path.exists() && !stale.exists());
    drop(concurrent);
    assert!(!path.exists());
}

#[test]
fn a_machine_that_is_locked_after_a_download_installs_only_a_local_package() {
    for (is_locked, is_download, version) in
        [(true, true, OLD), (true, false, NEW), (false, true, NEW)]
    {
        let mut machine = Machine::new(Defect::None);
        let download = Download::store(&machine.host.path(DIRECTORY), NEW.as_bytes()).unwrap();
        if is_download {
            let model = std::mem::take(&mut machine.host.system);
            machine.host = Host::new(machine.root.path(), model, Some(download.path()), true);
        }
        if is_locked {
            fs::create_dir_all(machine.host.path(lock::DIRECTORY)).unwrap();
            fs::write(machine.host.path(lock::FILE), "").unwrap();
        }
        let outcome = format!("{:?}", machine.update());
        machine.assert_settled(version, &outcome);
        assert_eq!(outcome.contains("this machine is locked"), version == OLD, "{outcome}");
        assert_eq!(machine.host.system.installations, usize::from(version == NEW));
    }
}

#[test]
fn a_locked_machine_refuses_a_version_that_ignores_the_lock() {
    for (label, is_locked, is_refused) in
        [("cvlan 0.4.0", true, true), ("cvlan 0.4.0", false, false), ("cvlan 0.40.0", true, false)]
    {
        let mut machine = Machine::new(Defect::None);
        fs::write(machine.root.path().join("package"), label).unwrap();
        if is_locked {
            fs::create_dir_all(machine.host.path(lock::DIRECTORY)).unwrap();
            fs::write(machine.host.path(lock::FILE), "").unwrap();
        }
        let outcome = format!("{:?}", machine.update());
        assert_eq!(outcome.contains("`cvlancli lock off`"), is_refused, "{outcome}");
        assert_eq!(machine.host.system.installations == 0, is_refused, "{outcome}");
    }
}

#[test]
fn a_locked_package_database_is_recognised() {
    for (output, is_locked) in [
        ("dpkg: error: dpkg frontend lock was locked by another process with pid 7\nNote: …", true),
        (
            "error: can't create transaction lock on /var/lib/rpm/.rpm.lock (Resource temporarily unavailable)",
            true,
        ),
        (
            "dpkg: error processing archive new (--install):\n cannot write a block: No space left\nlock",
            false,
        ),
        ("", false),
    ] {
        assert_eq!(
            matches!(classify_install_error(output), InstallError::Locked(_)),
            is_locked,
            "{output}"
        );
    }
}

#[test]
fn records_have_the_format_of_the_released_script() {
    let script = fs::read_to_string(RELEASED_SCRIPT).unwrap();
    let rollback = Record::RollingBack { reason: "$1".into() };
    for record in [Record::Installing, Record::Installed, Record::Kept, rollback] {
        let text = record.encode();
        assert!(
            script.replace('"', "").contains(&format!("step_set {}", text.trim_end())),
            "{text}"
        );
        assert_eq!(Record::decode(&text), record);
    }
    assert_eq!(Record::decode("a later phase"), Record::Installing);
}

#[test]
fn the_status_of_an_earlier_or_later_version_is_understood() {
    for (json, is_healthy) in [
        (r#"{"connected":true,"data_plane":"1.1"}"#, true),
        (
            r#"{"later":{"connected":false},"peers":[{"x":1}],"data_plane":"1.1","connected":true}"#,
            true,
        ),
        (r#"{"connected":true,"data_plane":""}"#, false),
        ("{}", false),
    ] {
        let status: AgentStatus = serde_json::from_str(json).unwrap();
        assert_eq!(health::connection_problem(Some(&status)).is_none(), is_healthy, "{json}");
    }
}

/// Installed scripts parse `status -o json` by indentation and key order.
#[test]
fn the_released_scripts_read_todays_status() {
    let script = fs::read_to_string(RELEASED_SCRIPT).unwrap();
    let (functions, _) = script.split_once("\nmkdir -p \"$folder\"\n").unwrap();
    // The last line is the expression of the released install script.
    let probe = format!(
        r#"{functions}
status() {{ printf '%s\n' "$STATUS"; }}
witnesses=/dev/null
echo "$(connection_fault)|$(status | peers_reached | xargs)|$(witness_answers && echo passes)"
status | sed -n 's/^  "node_id": "\(.*\)",$/\1/p'"#
    );
    let (down, offline) = ("cvland did not run", "the machine was not connected");
    for (connected, data_plane, paths, problem, reached, witness) in [
        (
            true,
            Some("1.1"),
            &["direct", "away", "relayed", "unreached"][..],
            "",
            "direct relayed",
            "passes",
        ),
        (true, Some("1.1"), &["unreached", "gateway"], "", "", ""),
        (true, None, &["away"], down, "", "passes"),
        (true, Some(""), &[], offline, "", "passes"),
        (false, Some("1.1"), &[], offline, "", "passes"),
    ] {
        let peer = |path: &&str| PeerStatus {
            node_id: (*path).into(),
            path: (*path).into(),
            ..PeerStatus::default()
        };
        let status = Status {
            node_id: "own".into(),
            connected,
            data_plane: data_plane.map(Into::into),
            peers: paths.iter().map(peer).collect(),
            ..Status::default()
        };
        let json = serde_json::to_string_pretty(&status).unwrap();
        let output =
            std::process::Command::new("sh").args(["-c", &probe]).env("STATUS", &json).output();
        let output = String::from_utf8(output.unwrap().stdout).unwrap();
        assert_eq!(output, format!("{problem}|{reached}|{witness}\nown\n"), "{json}");

        let typed: AgentStatus = serde_json::from_str(&json).unwrap();
        assert_eq!(health::connection_problem(Some(&typed)).unwrap_or_default(), problem);
        assert_eq!(typed.peers.iter().map(|peer| &peer.path).collect::<Vec<_>>(), paths);
    }
}
