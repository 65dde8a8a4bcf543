//! The three controller processes, and the operator actions on them.

use super::load::Listeners;
use super::net::{CLUSTER_PORT, MEMBERS, Net, run};
use anyhow::{Context, bail};
use cvlan_testkit::{LISTEN_FLAGS, Process, TEST_TIMEOUT, announced, poll, program};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Shutdown timeout. A stop takes at most 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Size of a member's dedicated disk, if it has one.
const DISK_BYTES: u64 = 4 << 30;
const METRICS_PORT: u16 = 9443;
/// In the order of [`LISTEN_FLAGS`].
const PORTS: [u16; 4] = [8443, 8444, METRICS_PORT, CLUSTER_PORT];

/// A slot for a member, which may be replaced.
struct Slot {
    name: String,
    process: Option<Process>,
    /// The mount point of its disk, or a plain directory.
    disk: PathBuf,
}

/// The controllers, each in its own network namespace.
pub struct Members {
    net: Net,
    program: PathBuf,
    work: PathBuf,
    slots: Vec<Slot>,
    /// Number of members created so far.
    created_count: usize,
    /// Each member has its own disk, which can be filled.
    pub disks: bool,
}

/// Returns the name and role of each member in a list.
fn roles(list: &Value) -> impl Iterator<Item = (&str, &str)> {
    list.get("items").and_then(Value::as_array).into_iter().flatten().map(|member| {
        let text = |key: &str| member.get(key).and_then(Value::as_str).unwrap_or_default();
        (text("name"), text("role"))
    })
}

impl Members {
    /// Creates the slots. With `disks`, each gets its own file system.
    pub fn new(net: Net, work: &Path, disks: bool) -> anyhow::Result<Self> {
        let program = program("cvlan-api")?;
        let mut members = Self {
            net,
            program,
            work: work.to_owned(),
            slots: Vec::new(),
            created_count: 1,
            disks,
        };
        for at in 0..MEMBERS {
            let disk = work.join(format!("m{}", at + 1));
            fs::create_dir(&disk)?;
            members.slots.push(Slot { name: String::new(), process: None, disk });
        }
        if disks {
            members.create_disks()?;
        }
        Ok(members)
    }

    /// Mounts the disks in this process's own mount namespace (created by `ip netns exec`), so they
    /// disappear with its last process.
    fn create_disks(&mut self) -> anyhow::Result<()> {
        for (slot, n) in self.slots.iter().zip(1..) {
            let image = self.work.join(format!("m{n}.img"));
            File::create_new(&image)?.set_len(DISK_BYTES)?;
            let (image, disk) = (image.display().to_string(), slot.disk.display().to_string());
            run("mkfs.ext4", &["-q", "-F", "-m", "0", "-E", "lazy_itable_init=1", &image])?;
            if let Err(error) = run("mount", &["-o", "loop", &image, &disk]) {
                eprintln!("SKIPPED: full disks: {error:#}");
                self.disks = false;
                return Ok(());
            }
        }
        Ok(())
    }

    fn slot(&self, at: usize) -> anyhow::Result<&Slot> {
        self.slots.get(at).context("no such member")
    }

    fn slot_mut(&mut self, at: usize) -> anyhow::Result<&mut Slot> {
        self.slots.get_mut(at).context("no such member")
    }

    pub fn name(&self, at: usize) -> &str {
        self.slots.get(at).map_or("", |slot| &slot.name)
    }

    pub fn data(&self, at: usize) -> anyhow::Result<PathBuf> {
        Ok(self.slot(at)?.disk.join("data"))
    }

    /// Returns the first superadmin's password, which the founder prints once it is ready.
    async fn password(&self) -> anyhow::Result<String> {
        let check = async || {
            let text = fs::read_to_string(self.work.join("m1.out")).map_err(|e| e.to_string())?;
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            announced(&lines, "superadmin     admin").ok_or(text)
        };
        poll("the founder prints a password", TEST_TIMEOUT, check).await
    }

    /// Starts the process of a slot. Its identity comes from its data directory or a join token.
    pub fn start(&mut self, at: usize, token: Option<&str>) -> anyhow::Result<()> {
        let open_output = |what: &str| {
            File::options()
                .create(true)
                .append(true)
                .open(self.work.join(format!("m{}.{what}", at + 1)))
        };
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.net.namespace(at)])
            .arg(&self.program)
            .arg("--data-dir")
            .arg(self.data(at)?);
        for (flag, port) in LISTEN_FLAGS.iter().zip(PORTS) {
            command.arg(flag).arg(Net::address(at, port).to_string());
        }
        command.env("CVLAN_JOIN_TOKEN", token.unwrap_or_default());
        let process =
            Process::start(command.stdout(open_output("out")?).stderr(open_output("log")?))?;
        self.slot_mut(at)?.process = Some(process);
        Ok(())
    }

    fn signal(&self, at: usize, signal: Signal) -> anyhow::Result<()> {
        self.slot(at)?.process.as_ref().context("the member is not running")?.signal(signal)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self, at: usize) -> anyhow::Result<()> {
        drop(self.slot_mut(at)?.process.take().context("the member is not running")?);
        Ok(())
    }

    /// Sends SIGSTOP.
    pub fn freeze(&mut self, at: usize) -> anyhow::Result<()> {
        self.signal(at, Signal::STOP)
    }

    /// Resumes the process after [`Members::freeze`].
    pub fn thaw(&mut self, at: usize) -> anyhow::Result<()> {
        self.signal(at, Signal::CONT)
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self, at: usize) -> anyhow::Result<()> {
        self.signal(at, Signal::TERM)
    }

    /// Waits for the process to exit.
    pub async fn wait_for_exit(&mut self, at: usize) -> anyhow::Result<ExitStatus> {
        let slot = self.slot_mut(at)?;
        let status = slot
            .process
            .as_mut()
            .context("the member is not running")?
            .wait_for_exit(STOP_TIMEOUT)
            .await;
        slot.process = None;
        status.with_context(|| slot.name.clone())
    }

    /// Fails if a process has exited unexpectedly.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        for slot in &mut self.slots {
            if let Some(child) = &mut slot.process
                && let Some(status) = child.0.try_wait()?
            {
                slot.process = None;
                bail!("{} exited unexpectedly: {status}", slot.name);
            }
        }
        Ok(())
    }

    /// Waits until /readyz reports that the member is ready.
    pub async fn ready(&mut self, at: usize) -> anyhow::Result<()> {
        let check = async || {
            let response = timeout(Duration::from_secs(5), readyz(at)).await;
            let text = response.map_err(|_| "no response")?.map_err(|error| error.to_string())?;
            let is_ready = text.starts_with("HTTP/1.0 200") || text.starts_with("HTTP/1.1 200");
            if is_ready { Ok(()) } else { Err(text.lines().last().unwrap_or_default().to_owned()) }
        };
        let ready = poll(&format!("{} is ready", self.name(at)), TEST_TIMEOUT, check).await;
        self.check_alive()?;
        ready
    }

    /// Bootstraps a cluster of three voters, and logs in as its superadmin.
    pub async fn bootstrap(&mut self) -> anyhow::Result<Listeners> {
        self.start(0, None)?;
        self.slot_mut(0)?.name = "founder".to_owned();
        self.ready(0).await?;
        let password = self.password().await?;
        let listeners = Listeners::open(&self.data(0)?.join("ca.pem"), &password).await?;
        for at in 1..MEMBERS {
            self.join(&listeners, at, 0).await?;
        }
        self.wait_for_three_voters(&listeners).await?;
        Ok(listeners)
    }

    /// Starts a new member in an empty slot, admitted through member `through`.
    pub async fn join(
        &mut self,
        listeners: &Listeners,
        at: usize,
        through: usize,
    ) -> anyhow::Result<()> {
        self.created_count += 1;
        let name = format!("m{}", self.created_count);
        let body = json!({"name": name}).to_string();
        let created =
            self.retry_request(listeners, through, "POST", "/cluster/members", &body).await?;
        let created: Value = serde_json::from_slice(&created)?;
        let token = created.get("joinToken").and_then(Value::as_str).context("no token")?;
        self.slot_mut(at)?.name = name;
        self.start(at, Some(token))?;
        self.ready(at).await
    }

    /// Wipes a slot's disk and removes its member through another member.
    pub async fn wipe(
        &mut self,
        listeners: &Listeners,
        at: usize,
        through: usize,
    ) -> anyhow::Result<()> {
        self.kill(at)?;
        fs::remove_dir_all(self.data(at)?)?;
        let path = format!("/cluster/members/{}", self.name(at));
        self.retry_request(listeners, through, "DELETE", &path, "").await?;
        Ok(())
    }

    /// Retries a request until it succeeds. A 404 to a repeated DELETE means that the first one
    /// succeeded.
    async fn retry_request(
        &self,
        listeners: &Listeners,
        at: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Vec<u8>> {
        let check = async || match listeners.request(at, method, path, body).await {
            Ok(response) if response.status == 404 && method == "DELETE" => Ok(Vec::new()),
            Ok(response) => response.success().map_err(|error| error.to_string()),
            Err(error) => Err(format!("{error:#}")),
        };
        poll(&format!("{method} {path} succeeds"), TEST_TIMEOUT, check).await
    }

    /// Returns the slot of the leader, as the leader itself reports it.
    pub async fn leader(&self, listeners: &Listeners) -> anyhow::Result<usize> {
        let check = async || {
            let mut last_error = "no member is running".to_owned();
            for (at, _) in self.slots.iter().enumerate().filter(|(_, slot)| slot.process.is_some())
            {
                match listeners.members(at).await {
                    Ok(list) => {
                        let leader = roles(&list).find(|(_, role)| *role == "leader");
                        let slot_index = leader.and_then(|(name, _)| {
                            self.slots.iter().position(|slot| slot.name == name)
                        });
                        if let Some(slot_index) = slot_index {
                            return Ok(slot_index);
                        }
                    }
                    Err(error) => last_error = format!("{error:#}"),
                }
            }
            Err(last_error)
        };
        poll("a leader is elected", TEST_TIMEOUT, check).await
    }

    /// Transfers leadership to a member.
    pub async fn transfer(&self, listeners: &Listeners, to: usize) -> anyhow::Result<()> {
        let body = json!({"to": self.name(to)}).to_string();
        self.retry_request(listeners, to, "POST", "/cluster/transfer-leader", &body).await.map(drop)
    }

    /// Waits until every member reports three voters.
    pub async fn wait_for_three_voters(&mut self, listeners: &Listeners) -> anyhow::Result<()> {
        for at in 0..MEMBERS {
            let check = async || {
                let list = listeners.members(at).await.map_err(|error| format!("{error:#}"))?;
                let items = list.get("items").and_then(Value::as_array).into_iter().flatten();
                let votes = items.filter(|m| m.get("voter") == Some(&Value::Bool(true))).count();
                let has_leader = roles(&list).any(|(_, role)| role == "leader");
                if votes == MEMBERS && has_leader { Ok(()) } else { Err(list.to_string()) }
            };
            let vote =
                poll(&format!("{} reports three voters", self.name(at)), TEST_TIMEOUT, check).await;
            self.check_alive()?;
            vote?;
        }
        Ok(())
    }

    /// Fills the member's disk.
    pub fn fill(&self, at: usize) -> anyhow::Result<()> {
        let disk = &self.slot(at)?.disk;
        let filler = File::create(disk.join("filler"))?;
        let (mut from, mut chunk) = (0, DISK_BYTES);
        while chunk >= 4096 {
            match rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), from, chunk) {
                Ok(()) => from += chunk,
                Err(rustix::io::Errno::NOSPC) => chunk /= 2,
                Err(error) => return Err(error).context("filling a disk"),
            }
        }
        Ok(())
    }

    /// Freezes the member's disk for a while. A separate shell thaws it, even if this program is
    /// killed.
    pub async fn stall(&self, at: usize, time: Duration) -> anyhow::Result<()> {
        const STALL: &str =
            r#"trap "" INT TERM HUP; fsfreeze -f "$0" || exit 1; sleep "$1"; fsfreeze -u "$0""#;
        let disk = &self.slot(at)?.disk;
        let mut shell = tokio::process::Command::new("sh");
        shell.arg("-c").arg(STALL).arg(disk).arg(time.as_secs().to_string()).stdin(Stdio::null());
        if !shell.status().await?.success() {
            bail!("failed to stall the disk");
        }
        Ok(())
    }

    /// Frees the space used by `fill`.
    pub fn free_space(&self, at: usize) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.slot(at)?.disk.join("filler"))?)
    }
}

async fn readyz(at: usize) -> anyhow::Result<String> {
    let mut tcp = TcpStream::connect(Net::address(at, METRICS_PORT)).await?;
    tcp.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await?;
    let mut text = String::new();
    tcp.read_to_string(&mut text).await?;
    Ok(text)
}
