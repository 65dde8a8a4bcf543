//! A real PostgreSQL server for tests, with its own temporary directory and port.
//!
//! `PG_BIN` names the directory of its binaries. By default the tests use the newest installed
//! version.

use cvlan_testkit::{free_ports, skip, until_blocking};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, Weak};

const PASSWORD: &str = "s3cret-of-tests";
/// PostgreSQL does not run as root.
const NOBODY: [&str; 5] = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--"];

/// A running or killed server.
pub struct Server {
    dir: tempfile::TempDir,
    bin_dir: PathBuf,
    port: u16,
    child: Mutex<Option<Child>>,
}

/// Returns the directory of the binaries. Debian has one per version, and none is in `PATH`.
fn bin_dir() -> Option<PathBuf> {
    if let Some(chosen) = std::env::var_os("PG_BIN") {
        return Some(chosen.into());
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut versions: Vec<_> = versions.map(|version| version.path()).collect();
    versions.sort_by_key(|version| {
        version.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok())
    });
    let in_path = std::env::var_os("PATH").unwrap_or_default();
    (versions.into_iter().rev().map(|version| version.join("bin")))
        .chain(std::env::split_paths(&in_path))
        .find(|dir| dir.join("postgres").exists() && dir.join("initdb").exists())
}

impl Server {
    /// Reports a skipped test and returns `None` if PostgreSQL is not installed.
    pub fn start() -> Option<Self> {
        let Some(bin_dir) = bin_dir() else {
            skip("PostgreSQL is missing: install it, or set PG_BIN to its programs");
            return None;
        };
        let dir = tempfile::Builder::new().prefix("cvlan-pg-").tempdir().unwrap();
        let [port] = free_ports();
        let server = Self { dir, bin_dir, port, child: Mutex::new(None) };
        server.create_data_dir();
        std::fs::write(server.path("password"), PASSWORD).unwrap();
        let mut initdb = server.command("initdb");
        initdb.args([
            "-U",
            "postgres",
            "--auth=scram-sha-256",
            "--no-sync",
            "-E",
            "UTF8",
            "--locale=C",
            "--pwfile",
        ]);
        let out = initdb
            .arg(server.path("password"))
            .arg("-D")
            .arg(server.path("data"))
            .output()
            .unwrap();
        assert!(out.status.success(), "initdb: {}", String::from_utf8_lossy(&out.stderr));
        server.up();
        Some(server)
    }

    /// Returns a server shared by concurrent tests that do not kill it.
    pub fn shared() -> Option<Arc<Self>> {
        static SHARED: Mutex<Weak<Server>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(|e| e.into_inner());
        if let Some(server) = shared.upgrade() {
            return Some(server);
        }
        let server = Arc::new(Self::start()?);
        *shared = Arc::downgrade(&server);
        Some(server)
    }

    /// Returns the superuser's URL for a database.
    pub fn url(&self, database: &str) -> String {
        self.url_of("postgres", database)
    }

    /// Returns the URL for another user with the same password.
    pub fn url_of(&self, user: &str, database: &str) -> String {
        format!("postgres://{user}:{PASSWORD}@127.0.0.1:{}/{database}", self.port)
    }

    /// Returns the password of all users.
    pub fn password(&self) -> &'static str {
        PASSWORD
    }

    /// Starts the server and waits until it accepts connections.
    pub fn up(&self) {
        let mut child = self.spawn();
        until_blocking("PostgreSQL accepts connections", || {
            // After a kill, a new server exits while children of the old one still exist.
            if child.try_wait().unwrap().is_some() {
                let log = self.log();
                child = self.spawn();
                return Err(log);
            }
            let pid = std::fs::read_to_string(self.path("data/postmaster.pid")).unwrap_or_default();
            let mut lines = pid.lines();
            let is_ready = lines.next() == Some(&child.id().to_string())
                && lines.nth(6).is_some_and(|line| line.trim() == "ready");
            if is_ready { Ok(()) } else { Err(self.log()) }
        });
        *self.child.lock().unwrap() = Some(child);
    }

    fn spawn(&self) -> Child {
        let log = std::fs::File::create(self.path("log")).unwrap();
        let mut postgres = self.command("postgres");
        postgres
            .arg("-D")
            .arg(self.path("data"))
            .arg("-k")
            .arg(self.path(""))
            .arg("-p")
            .arg(self.port.to_string());
        postgres.args([
            "-c",
            "listen_addresses=127.0.0.1",
            "-c",
            "shared_buffers=64MB",
            "-c",
            "max_wal_size=4GB",
        ]);
        postgres.stdout(Stdio::null()).stderr(log).spawn().unwrap()
    }

    /// Sends SIGKILL to all of the server's processes.
    pub fn kill(&self) {
        let Some(mut child) = self.child.lock().unwrap().take() else { return };
        let id = child.id();
        let children =
            std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
        child.kill().unwrap();
        child.wait().unwrap();
        // The children would otherwise exit on their own once they notice that the server is gone.
        let _ = Command::new("kill")
            .arg("-9")
            .args(children.split_whitespace())
            .stderr(Stdio::null())
            .status();
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("own").join(name)
    }

    /// Creates the data directory and makes it accessible to the server's user.
    fn create_data_dir(&self) {
        std::fs::create_dir(self.path("")).unwrap();
        if root() {
            use std::os::unix::fs::{PermissionsExt, chown};
            chown(self.path(""), Some(65534), Some(65534)).unwrap();
            std::fs::set_permissions(self.dir.path(), std::fs::Permissions::from_mode(0o755))
                .unwrap();
        }
    }

    fn command(&self, program: &str) -> Command {
        let path = self.bin_dir.join(program);
        let mut command = match root() {
            true => Command::new(NOBODY[0]),
            false => Command::new(&path),
        };
        if root() {
            command.args(&NOBODY[1..]).arg(&path);
        }
        // Avoid a working directory that the user `nobody` cannot enter.
        command.current_dir("/");
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let Some(mut child) = self.child.lock().unwrap_or_else(|e| e.into_inner()).take() else {
            return;
        };
        // SIGQUIT is an immediate shutdown: no checkpoint, and the server terminates its own
        // children.
        let quit = Command::new("kill").args(["-QUIT", &child.id().to_string()]).status();
        if !quit.is_ok_and(|status| status.success()) {
            let _ = child.kill();
        }
        let _ = child.wait();
    }
}

fn root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|of| of.uid() == 0)
}
