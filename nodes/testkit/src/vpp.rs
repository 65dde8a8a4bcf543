//! A real VPP without huge pages or DPDK. `VPP_BIN` names the `vpp` binary of version 24.10, with
//! `vppctl` beside it and its plugins in the packaged location.

use anyhow::{Context, ensure};
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// A running VPP, killed with SIGKILL on drop.
pub struct RealVpp {
    process: Child,
    /// The prefix of its shared memory names.
    prefix: String,
    cli_socket: PathBuf,
}

impl RealVpp {
    /// The value of `VPP_BIN`.
    pub fn program() -> Option<OsString> {
        std::env::var_os("VPP_BIN").filter(|program| !program.is_empty())
    }

    /// Starts VPP with `command`, keeping its sockets and logs in the given directory.
    pub fn start(command: Command, dir: &Path) -> Self {
        Self::start_without(&[], command, dir)
    }

    /// Like [`Self::start`], with these plugins disabled.
    pub fn start_without(plugins: &[&str], mut command: Command, dir: &Path) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("cvlan-test-{}-{number}", std::process::id());
        std::fs::create_dir_all(dir).unwrap();
        let at = |name: &str| dir.join(name).display().to_string();
        let disable = |name: &&str| format!("plugin {name}_plugin.so {{ disable }} ");
        let disabled: String = ["dpdk"].iter().chain(plugins).map(disable).collect();
        let settings = format!(
            "unix {{ nodaemon nobanner log {} cli-listen {} runtime-dir {}
                     poll-sleep-usec 100 }}
             api-segment {{ prefix {prefix} }}
             socksvr {{ socket-name {} }}
             statseg {{ socket-name {} size 32M page-size 4K }}
             memory {{ main-heap-size 512M main-heap-page-size 4K default-hugepage-size 4K }}
             buffers {{ buffers-per-numa 16384 page-size 4K default data-size 2048 }}
             physmem {{ max-size 256M }}
             plugins {{ {disabled} }}",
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
        Self { process: command.spawn().unwrap(), prefix, cli_socket: dir.join("cli.sock") }
    }

    /// Returns the output of a CLI command. Fails until VPP listens.
    pub fn cli(&self, command: &str) -> anyhow::Result<String> {
        let program = PathBuf::from(Self::program().context("VPP_BIN is not set")?);
        let mut vppctl = Command::new(program.with_file_name("vppctl"));
        vppctl.arg("-s").arg(&self.cli_socket).arg(command);

        let output = vppctl.output().context("running vppctl")?;
        ensure!(output.status.success(), "vppctl: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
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
