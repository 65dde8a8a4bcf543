//! Runs `cvlanctl` for the user who called `setup`.

use crate::setup::program::{output, run, sibling};
use crate::setup::prompt::report;
use anyhow::Context;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::process::{Command, Stdio};

/// The output of a `list` command.
#[derive(Deserialize)]
struct List<T> {
    #[serde(default = "Vec::new")]
    items: Vec<T>,
}

/// An item of `cvlanctl context list`.
#[derive(Deserialize)]
struct ListedContext {
    name: String,
    current: bool,
    url: String,
    /// The cluster's other controllers. A failover swaps `url` with one of them.
    urls: Vec<String>,
}

impl List<ListedContext> {
    /// Returns true if the context in use has this URL. `chosen` overrides the current context.
    fn points_at(&self, url: &str, chosen: Option<&str>) -> bool {
        let url = url.trim_end_matches('/');
        let mut items = self.items.iter();
        let used = items.find(|item| chosen.map_or(item.current, |name| name == item.name));
        used.is_some_and(|used| {
            used.urls.iter().chain([&used.url]).any(|candidate| candidate.eq_ignore_ascii_case(url))
        })
    }
}

/// Returns true if `cvlanctl` has a valid session at one of these URLs.
pub fn is_logged_in(urls: &[String]) -> bool {
    let chosen = std::env::var("CVLAN_CONTEXT").ok().filter(|name| !name.trim().is_empty());
    let contexts = fetch::<List<ListedContext>>(&["context", "list"]);
    contexts.is_ok_and(|list| urls.iter().any(|url| list.points_at(url, chosen.as_deref())))
        && output(cvlanctl().args(["tenant", "list"])).is_ok()
}

/// Runs a command, and parses its JSON output.
pub fn fetch<T: DeserializeOwned>(args: &[&str]) -> anyhow::Result<T> {
    let json = output(cvlanctl().args(args).args(["-o", "json"]))?;
    serde_json::from_str(&json)
        .with_context(|| format!("the output of cvlanctl {}", args.join(" ")))
}

/// Runs a `list` command, and returns its items.
pub fn list<T: DeserializeOwned>(args: &[&str]) -> anyhow::Result<Vec<T>> {
    Ok(fetch::<List<T>>(args)?.items)
}

/// `cvlanctl` for the user who typed the command: with sudo, the user who called sudo and not root.
pub fn cvlanctl() -> Command {
    let program = sibling("cvlanctl");
    let Some((user, home)) = sudo_user() else { return local_command(program) };
    let mut command = local_command("runuser");
    command.args(["-u", &user, "--"]).arg(program).env("HOME", home).env_remove("XDG_CONFIG_HOME");
    command
}

/// A command without the variables that would point `cvlanctl` at another cluster or tenant.
fn local_command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("CVLAN_URL").env_remove("CVLAN_TENANT");
    command
}

/// Repeats a change of the sudo user's context for root, so that `sudo cvlanctl` works too.
pub fn run_for_root(args: &[&str], password: Option<&str>) {
    // With that variable both users have the same file, which root must not take over.
    if sudo_user().is_none() || std::env::var_os("CVLAN_CONTEXT_DIR").is_some() {
        return;
    }
    let Some(home) = home_dir_of("root") else { return };
    let program = sibling("cvlanctl");
    let mut command = local_command(program);
    command.args(args).env("HOME", home).env_remove("XDG_CONFIG_HOME");
    command.envs(password.map(|password| ("CVLAN_PASSWORD", password)));
    if run(command.stdout(Stdio::null()).stderr(Stdio::null())).is_err() {
        report!("cannot save the cvlanctl login for root; run cvlanctl without sudo");
    }
}

/// The name and the home directory of the user who called sudo.
fn sudo_user() -> Option<(String, String)> {
    let user = std::env::var("SUDO_USER").ok().filter(|user| !user.is_empty() && user != "root")?;
    let home = home_dir_of(&user)?;
    Some((user, home))
}

fn home_dir_of(user: &str) -> Option<String> {
    let entry = Command::new("getent").args(["passwd", "--", user]).output().ok()?;
    Some(String::from_utf8(entry.stdout).ok()?.split(':').nth(5)?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_of_another_cluster_is_not_used() {
        let listed = r#"{"items": [
            {"name": "a", "current": true, "url": "https://a1:8443", "urls": ["https://a2:8443"]},
            {"name": "b", "current": false, "url": "https://b:8443", "urls": []}
        ]}"#;
        let list: List<ListedContext> = serde_json::from_str(listed).unwrap();
        for (url, chosen, wanted) in [
            ("https://a1:8443", None, true),
            ("https://A2:8443/", None, true),
            ("https://b:8443", None, false),
            ("https://b:8443", Some("b"), true),
            ("https://a1:8443", Some("b"), false),
        ] {
            assert_eq!(list.points_at(url, chosen), wanted, "{url} {chosen:?}");
        }
    }
}
