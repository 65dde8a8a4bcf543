//! The operations for which the updater needs root, other programs or a clock. Tests replace them with a model.

use super::status::AgentStatus;
use anyhow::Result;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageFormat {
    Deb,
    Rpm,
}

impl PackageFormat {
    /// The format from which CVLAN was installed on this machine.
    pub fn installed() -> Self {
        if Path::new("/var/lib/dpkg/info/cvlan.list").exists() { Self::Deb } else { Self::Rpm }
    }

    /// Recognises a package by its magic number.
    pub fn of_file(file: &Path) -> std::io::Result<Option<Self>> {
        let mut magic = Vec::new();
        File::open(file)?.take(4).read_to_end(&mut magic)?;
        Ok(match magic.as_slice() {
            b"!<ar" => Some(Self::Deb),
            [0xed, 0xab, 0xee, 0xdb] => Some(Self::Rpm),
            _ => None,
        })
    }

    pub fn extension(self) -> &'static str {
        match self {
            Self::Deb => "deb",
            Self::Rpm => "rpm",
        }
    }
}

pub enum InstallError {
    /// Another package manager holds the lock of the package database.
    Locked(String),
    Failed(String),
}

pub trait System {
    /// `NAME VERSION` of a package file.
    fn package_label(&self, file: &Path) -> Option<String>;
    /// `NAME VERSION` of the installed package, if its installation is complete.
    fn installed_label(&self) -> Option<String>;
    fn is_held(&self) -> bool;
    fn install(&mut self, file: &Path) -> Result<(), InstallError>;
    /// Builds a package from the installed files, because apt and dpkg do not keep the original.
    fn repack(&self, scratch: &Path, output: &Path) -> Result<()>;

    fn stop_control(&mut self);
    fn start_control(&mut self);
    fn stop_daemons(&mut self);
    fn start_daemons(&mut self);
    fn reload_units(&mut self);

    /// `None` if the installed `cvlan-ctrl` fails, hangs, or prints something else.
    fn status(&self) -> Option<AgentStatus>;
    fn ping(&self, node_id: &str) -> bool;

    /// Copies a directory into `parent`, with owners and permissions.
    fn copy_directory(&self, directory: &Path, parent: &Path) -> Result<()>;
    /// Copies the running program, also if its file has been replaced.
    fn copy_program(&self, to: &Path) -> Result<()>;
    /// Flushes a file or a directory.
    fn sync(&self, path: &Path) -> std::io::Result<()>;
    /// Flushes all file systems that an update writes to.
    fn sync_all(&self);

    /// Monotonic, and stands still while the machine is suspended.
    fn now(&self) -> Duration;
    fn sleep(&mut self, duration: Duration);
    fn log(&self, message: &str);
}
