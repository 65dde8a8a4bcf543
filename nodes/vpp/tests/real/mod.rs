//! A real VPP for the tests of any crate. `VPP_BIN` names the `vpp` binary of version 24.10, with
//! its plugins in the packaged location.

use std::ffi::OsString;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use cvlan_testkit::{skip, until};
use vpp_api_client::{Api, Client, Error};

/// Returns the binary, or reports the skipped tests.
pub fn program(tests: &str) -> Option<OsString> {
    let program = std::env::var_os("VPP_BIN").filter(|program| !program.is_empty());
    if program.is_none() {
        skip(&format!("{tests}: set VPP_BIN to the program `vpp` of 24.10"));
    }
    program
}

/// A running VPP, killed with SIGKILL on drop.
pub struct RealVpp {
    process: Child,
    /// The prefix of its shared memory names.
    prefix: String,
}

impl RealVpp {
    /// Starts VPP with `command`, keeping its sockets and logs in the given directory.
    pub fn start(mut command: Command, dir: &Path) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("cvlan-test-{}-{number}", std::process::id());
        std::fs::create_dir_all(dir).unwrap();
        let at = |name: &str| dir.join(name).display().to_string();
        let settings = format!(
            "unix {{ nodaemon nobanner log {} cli-listen {} runtime-dir {}
                     poll-sleep-usec 100 }}
             api-segment {{ prefix {prefix} }}
             socksvr {{ socket-name {} }}
             statseg {{ socket-name {} size 32M page-size 4K }}
             memory {{ main-heap-size 512M main-heap-page-size 4K default-hugepage-size 4K }}
             buffers {{ buffers-per-numa 16384 page-size 4K default data-size 2048 }}
             physmem {{ max-size 256M }}
             plugins {{ plugin dpdk_plugin.so {{ disable }} }}",
            at("vpp.log"),
            at("cli.sock"),
            dir.display(),
            at("api.sock"),
            at("stats.sock"),
        );
        std::fs::write(at("startup.conf"), settings).unwrap();
        let log = File::options().create(true).append(true).open(at("vpp.out")).unwrap();
        command.arg("-c").arg(at("startup.conf")).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        Self { process: command.spawn().unwrap(), prefix }
    }
}

impl Drop for RealVpp {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        for name in ["global_vm", "vpe-api"] {
            let _ = std::fs::remove_file(format!("/dev/shm/{}-{name}", self.prefix));
        }
    }
}

/// Connects to the VPP in this directory, which may still be starting.
pub async fn connect(dir: &Path, apis: &[Api]) -> Client {
    until("VPP listens", async || match Client::connect(dir.join("api.sock"), apis).await {
        Err(error @ Error::Unreachable { .. }) => Err(error.to_string()),
        connected => Ok(connected.unwrap()),
    })
    .await
}
