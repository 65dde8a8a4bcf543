//! `cvlancli debug` and `cvlancli support-bundle`: collect diagnostics as text or as an archive.
//! The output has names and addresses, but no keys or tokens.

use super::print;
use crate::ctrl::CtrlRequest;
use crate::ctrl::status::DaemonLocation;
use anyhow::Context;
use cvlan_link::local::DropCounter;
use cvlan_link::support_bundle::{PRIVACY_NOTICE, SupportBundle, without_secrets};
use std::path::Path;
use std::process::{Command, Stdio};

/// Commands that provide further diagnostics, if they are installed.
const COMMANDS: [(&str, &str); 12] = [
    ("system", "uname -srm"),
    ("distribution", "cat /etc/os-release"),
    ("interfaces", "ip -brief link"),
    ("addresses", "ip -brief address"),
    ("interface-counters", "ip -statistics link"),
    ("rules-ipv4", "ip rule"),
    ("rules-ipv6", "ip -6 rule"),
    ("routes", "ip route show table all"),
    ("name-servers", "cat /etc/resolv.conf"),
    ("services", "systemctl --no-pager status cvland cvlan-ctrl"),
    (
        "log",
        "journalctl --no-pager --lines 200 --unit cvland --unit cvlan-ctrl --unit cvlan-user --unit cvlan-trial",
    ),
    (
        "log-updates",
        "journalctl --no-pager --lines 100 --unit cvlan-update --unit cvlan-upgrade --unit cvlan-update-trial",
    ),
];
/// Maximum number of lines per command; the last ones are kept.
const LINES_MAX: usize = 400;

/// Prints the diagnostics.
pub async fn show(daemon: &DaemonLocation) -> anyhow::Result<()> {
    for (name, text) in sections(daemon).await? {
        print(&format!("=== {name}\n{}\n\n", without_secrets(text.trim_end())));
    }
    Ok(())
}

/// Writes the diagnostics to a new archive, and prints its path.
pub async fn write_bundle(daemon: &DaemonLocation, to: Option<&Path>) -> anyhow::Result<()> {
    let about = format!("cvlancli {}", cvlan_base::version::get());
    let mut bundle = SupportBundle::new(&about);
    for (name, text) in sections(daemon).await? {
        bundle.add(&format!("{name}.txt"), &text);
    }
    let destination = to.unwrap_or(Path::new("the current directory")).display().to_string();
    let path = bundle.write(to).context(destination)?;
    eprintln!("{PRIVACY_NOTICE}");
    print(&format!("{}\n", path.display()));
    Ok(())
}

fn counter_line(DropCounter { reason, packets, meaning }: &DropCounter) -> String {
    format!("{packets:>10}  {reason:<18}  {meaning}\n")
}

/// Returns the name and text of each section.
async fn sections(daemon: &DaemonLocation) -> anyhow::Result<Vec<(&'static str, String)>> {
    let status = daemon.status().await?;
    let mut all = vec![
        ("version", cvlan_base::version::get().to_owned()),
        ("status", serde_json::to_string_pretty(&status)?),
        ("paths", status.to_string()),
        ("drop-counters", status.drop_counters.iter().map(counter_line).collect()),
    ];
    if let Ok(Some(settings)) = daemon.request::<Vec<(String, String)>>(CtrlRequest::Settings).await
    {
        let lines = settings.iter().map(|(name, value)| format!("{name} = {value}\n"));
        all.push(("settings", lines.collect()));
    }
    for (name, command) in COMMANDS {
        let mut words = command.split(' ');
        let program = words.next().unwrap_or_default();
        let output = Command::new(program).args(words).stdin(Stdio::null()).output();
        if let Ok(output) = output {
            let text = String::from_utf8_lossy(&output.stdout);
            let lines: Vec<&str> = text.lines().collect();
            let last = lines.get(lines.len().saturating_sub(LINES_MAX)..).unwrap_or_default();
            all.push((name, format!("$ {command}\n{}", last.join("\n"))));
        }
    }
    Ok(all)
}
