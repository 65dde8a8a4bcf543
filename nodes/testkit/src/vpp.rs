//! A real VPP with the `startup.conf` and the uplink of `docs/gateway.md`. `VPP_BIN` names the `vpp`
//! binary, with `vppctl` beside it and its plugins in the packaged location.

use anyhow::{Context, ensure};
use std::ffi::OsString;
use std::fs::File;
use std::net::Ipv4Addr;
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

    /// Starts VPP with `command` and without an uplink, keeping its sockets and logs in `dir`.
    pub fn start(command: Command, dir: &Path) -> Self {
        Self::start_with("", &[], command, dir)
    }

    /// The manual's commands for an uplink on this Linux device. The router is the network's first host.
    pub fn uplink(device: &str, address: Ipv4Addr) -> String {
        let [a, b, c, d] = address.octets();
        manual_block("create interface af_xdp")
            .replace("eth1", device)
            .replace(":02:03", &format!(":{c:02x}:{d:02x}"))
            .replace("192.0.2.1 ", &format!("{a}.{b}.{c}.1 "))
            .replace("192.0.2.3/", &format!("{address}/"))
    }

    /// Like [`Self::start`], with the commands of an uplink, and with these plugins disabled.
    pub fn start_with(uplink: &str, disabled: &[&str], mut command: Command, dir: &Path) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("cvlan-test-{}-{number}", std::process::id());
        std::fs::create_dir_all(dir).unwrap();
        let at = |name: &str| dir.join(name).display().to_string();

        let mut settings = manual_block("unix {")
            .replace("gid vpp", "")
            .replace("prefix cvlan", &format!("prefix {prefix}"))
            .replace("/run/vpp", dir.to_str().unwrap())
            .replace("/etc/vpp", dir.to_str().unwrap());
        for name in disabled {
            settings = settings.replace(&format!("plugin {name}_plugin.so {{ enable }}"), "");
        }
        std::fs::write(at("startup.conf"), settings).unwrap();
        std::fs::write(at("uplink.vpp"), format!("{uplink}\ncomment {{ end }}\n")).unwrap();
        let log = File::options().create(true).append(true).open(at("vpp.out")).unwrap();
        command.arg("-c").arg(at("startup.conf")).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        Self { process: command.spawn().unwrap(), prefix, cli_socket: dir.join("cli.sock") }
    }

    pub fn process_id(&self) -> u32 {
        self.process.id()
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

/// The manual's code block that begins with this text.
fn manual_block(start: &str) -> String {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/gateway.md");
    let manual = std::fs::read_to_string(path).unwrap();
    let block = manual.split("```").map(str::trim).find(|block| block.starts_with(start));
    block.unwrap().lines().map(str::trim).collect::<Vec<_>>().join("\n")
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
