//! `cvlanctl support-bundle`: collects controller diagnostics into one archive.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::failure::Failure;
use crate::file::io;
use crate::output::print::{lines, print_message};
use clap::Args;
use cvlan_core::version;
use cvlan_link::support_bundle::{PRIVACY_NOTICE, SupportBundle};
use cvlan_operations::{
    CheckpointList, ClusterGet, LogStatsGet, MemberList, SupportFilesGet, VrouterList,
};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The data directory of a local controller.
const DATA_DIR: &str = "/var/lib/cvlan-api";
/// Commands that collect diagnostics for a local controller, even if it fails to start.
const COMMANDS: [(&str, &str); 4] = [
    ("here/system.txt", "uname -srm"),
    ("here/service.txt", "systemctl --no-pager --full status cvlan-api"),
    ("here/log.txt", "journalctl --no-pager --lines 1000 --unit cvlan-api"),
    ("here/disk.txt", "df -h /var/lib/cvlan-api"),
];

/// `cvlanctl support-bundle`
#[derive(Args)]
#[command(after_help = "\
The bundle has the versions, roles and state of all controllers. For each reachable one, it has \
health, settings, metrics, recent warnings and rejected machines. It contains names and \
addresses, but no secrets.
If a controller is installed on this host, its journal is included, even if it fails to start.
For a machine's diagnostics, run `cvlancli support-bundle` on it.")]
pub struct SupportBundleArgs {
    /// File to create [default: cvlan-support-TIME.tar.gz in the current directory]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

impl SupportBundleArgs {
    /// Writes the archive, and prints its path.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut bundle = SupportBundle::new(&format!("cvlanctl {}", version::get()));
        let has_local_controller = Path::new(DATA_DIR).exists();
        if has_local_controller {
            add_local_diagnostics(&mut bundle);
        }
        match add_cluster_diagnostics(&mut bundle, global).await {
            Err(failure) if has_local_controller => print_message(&format!(
                "warning: {failure}; the archive contains only diagnostics for the local controller"
            )),
            added => added?,
        }
        let named = self.to.clone().unwrap_or_else(|| ".".into());
        let path = bundle.write(self.to.as_deref()).map_err(io(&named))?;
        print_message(PRIVACY_NOTICE);
        lines([path.display().to_string()])
    }
}

/// Adds system diagnostics for the local controller.
fn add_local_diagnostics(bundle: &mut SupportBundle) {
    for (name, command) in COMMANDS {
        let mut words = command.split(' ');
        let mut program = Command::new(words.next().unwrap_or_default());
        let text = match program.args(words).stdin(Stdio::null()).output() {
            Ok(output) => [output.stdout, output.stderr].concat(),
            Err(error) => error.to_string().into_bytes(),
        };
        bundle.add(name, &format!("$ {command}\n{}", String::from_utf8_lossy(&text)));
    }
}

/// Adds the diagnostics that the controllers report.
async fn add_cluster_diagnostics(
    bundle: &mut SupportBundle,
    global: &Global,
) -> Result<(), Failure> {
    let mut client = Client::open(global)?;
    let members = client.fetch(MemberList).await?;
    add_response(bundle, "cluster.json", client.fetch(ClusterGet).await);
    add_response(bundle, "members.json", client.fetch(MemberList).await);
    add_response(bundle, "log.json", client.fetch(LogStatsGet).await);
    add_response(bundle, "checkpoints.json", client.fetch(CheckpointList).await);
    add_response(bundle, "vrouters.json", client.fetch(VrouterList).await);

    let files = client.fetch(SupportFilesGet).await.map(|files| files.json);
    let files = files.unwrap_or_else(|failure| {
        print_message(&format!(
            "warning: the archive lacks the diagnostics of the individual controllers: {failure}"
        ));
        Value::Null
    });
    for (controller, files) in files.as_object().into_iter().flatten() {
        for (name, content) in files.as_object().into_iter().flatten() {
            let content = content.as_str().unwrap_or_default();
            bundle
                .add(&format!("{}/{}", safe_file_name(controller), safe_file_name(name)), content);
        }
    }
    for name in members.items.iter().filter(|it| it.voter).map(|it| &it.name) {
        if !files.is_null() && files.get(name).is_none() {
            print_message(&format!(
                "warning: {name} is not responding; its files are missing from the archive, so \
                 run this command on that controller too"
            ));
        }
    }
    Ok(())
}

/// A failed request is useful diagnostic information too.
fn add_response<M>(bundle: &mut SupportBundle, name: &str, response: Result<Parsed<M>, Failure>) {
    let text = response.map_or_else(|failure| failure.to_string(), |it| format!("{:#}", it.json));
    bundle.add(name, &format!("{text}\n"));
}

/// Sanitises a name from the controller for use in the archive, to prevent path traversal.
fn safe_file_name(name: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '_' };
    name.trim_start_matches('.').chars().map(plain).collect()
}
