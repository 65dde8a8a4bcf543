//! The settings file that `cvlan-api setup` writes for the service.

use anyhow::{Context, bail, ensure};
use clap::ArgMatches;
use clap::parser::ValueSource;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const API_URL: &str = "CVLAN_ADVERTISE_API";
/// For each listener: its listen variable, default port, advertise variable and URL scheme.
const PORTS: [(&str, &str, &str, &str); 3] = [
    ("CVLAN_LISTEN", "8443", API_URL, "https://"),
    ("CVLAN_NODE_LISTEN", "8444", "CVLAN_ADVERTISE_NODE", "https://"),
    ("CVLAN_CLUSTER_LISTEN", "8445", "CVLAN_ADVERTISE_CLUSTER", ""),
];
/// Settings that `setup` does not support, because it reads the keys from the unit's data
/// directory.
const UNSUPPORTED: [&str; 2] = ["config", "data-dir"];

/// Collects the settings passed to this process as flags or environment variables, keyed by
/// variable name.
pub fn given(
    command: &clap::Command,
    matches: &ArgMatches,
) -> anyhow::Result<Vec<(String, String)>> {
    let mut given = Vec::new();
    for setting in command.get_arguments() {
        let (id, flag) = (setting.get_id().as_str(), setting.get_long().unwrap_or_default());
        let Ok(Some(values)) = matches.try_get_raw(id) else { continue };
        if matches.value_source(id) == Some(ValueSource::DefaultValue) {
            continue;
        }
        let variable = setting.get_env().filter(|_| !UNSUPPORTED.contains(&flag));
        let variable = variable.with_context(|| {
            format!(
                "setup does not accept --{flag} (hint: docs/first-network.md describes the \
                 manual steps)"
            )
        })?;
        let value = values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",");
        let kinds = setting.get_value_names().unwrap_or_default();
        let is_path = kinds.iter().any(|kind| matches!(kind.as_str(), "FILE" | "DIR"));
        ensure!(
            !is_path || value.starts_with('/'),
            "--{flag} {value}: the path must be absolute, because the service runs in another \
             directory"
        );
        ensure!(
            !value.contains(|c: char| c == '\'' || c.is_control()),
            "--{flag} contains a ' or a control character, which the settings file cannot store"
        );
        // Without its token the controller would bootstrap a new cluster.
        ensure!(
            flag != "join-token-file" || fs::metadata(&value).is_ok_and(|file| file.len() > 0),
            "--{flag} {value}: the file is missing or empty"
        );
        given.push((variable.to_string_lossy().into_owned(), value));
    }
    Ok(given)
}

/// Variables and their values, in the order of the file.
pub struct ServiceSettings(Vec<(String, String)>);

impl ServiceSettings {
    /// Unless `given` overrides it, the controller advertises `host` with the ports that it listens
    /// on.
    pub fn new(host: &str, mut given: Vec<(String, String)>) -> Self {
        let mut all = Vec::new();
        let mut add = |name: &str, default_value: String| {
            let at = given.iter().position(|(other, _)| other == name);
            let value = at.map_or(default_value, |at| given.remove(at).1);
            all.push((name.to_owned(), value.clone()));
            value
        };
        for (listen, port, advertise, scheme) in PORTS {
            let address = add(listen, format!("[::]:{port}"));
            let port = address.trim().rsplit(':').next().unwrap_or(port);
            add(advertise, format!("{scheme}{host}:{port}"));
        }
        all.append(&mut given);
        Self(all)
    }

    fn get(&self, variable: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == variable).map(|(_, value)| value.as_str())
    }

    /// The first advertised URL of the admin listener.
    pub fn api_url(&self) -> &str {
        self.get(API_URL).and_then(|urls| urls.split(',').next()).unwrap_or_default().trim()
    }

    /// Returns true if the controller joins an existing cluster.
    pub fn joins(&self) -> bool {
        self.get("CVLAN_JOIN_TOKEN").or(self.get("CVLAN_JOIN_TOKEN_FILE")).is_some()
    }

    fn text(&self) -> String {
        let line = |(name, value): &(String, String)| match value.contains([' ', '"', '\\', '$']) {
            true => format!("{name}='{value}'\n"),
            false => format!("{name}={value}\n"),
        };
        format!("# All settings: cvlan-api --help\n{}", self.0.iter().map(line).collect::<String>())
    }

    /// Writes the file. Returns false if it already exists with the same content.
    pub fn write(&self, file: &Path) -> anyhow::Result<bool> {
        let text = self.text();
        match fs::read_to_string(file) {
            Ok(existing) if existing == text => return Ok(false),
            Ok(_) => bail!(
                "{} contains different settings, so this controller is already set up (hint: \
                 edit the file and restart cvlan-api, or move the file away)",
                file.display()
            ),
            Err(_) => {}
        }
        if let Some(dir) = file.parent() {
            fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        }
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
        let written = opened.and_then(|mut file| file.write_all(text.as_bytes()));
        written.with_context(|| file.display().to_string())?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn settings(flags: &[&str]) -> anyhow::Result<ServiceSettings> {
        let words = [&["cvlan-api", "setup", "a.example"], flags].concat();
        let matches = crate::Cli::command().get_matches_from(words);
        Ok(ServiceSettings::new("a.example", given(&crate::Cli::command(), &matches)?))
    }

    #[test]
    fn flags_are_written_to_the_file_or_rejected() {
        for (flags, wanted) in [
            (&[][..], Ok("CVLAN_ADVERTISE_NODE=https://a.example:8444\n")),
            (&["--node-listen", "0.0.0.0:443"], Ok("CVLAN_NODE_LISTEN=0.0.0.0:443\n")),
            (&["--node-listen", "0.0.0.0:443"], Ok("CVLAN_ADVERTISE_NODE=https://a.example:443\n")),
            (&["--backup-dir", "/my backups"], Ok("CVLAN_BACKUP_DIR='/my backups'\n")),
            (&["--join", "b:1,c:2"], Ok("CVLAN_JOIN=b:1,c:2\n")),
            (&["--backup-dir", "backups"], Err("must be absolute")),
            (&["--backup-dir", "/it's"], Err("cannot store")),
            (&["--join-token-file", "/nowhere"], Err("missing or empty")),
            (&["--data-dir", "/data"], Err("does not accept --data-dir")),
        ] {
            match (settings(flags).map(|settings| settings.text()), wanted) {
                (Ok(text), Ok(line)) => assert!(text.contains(line), "{flags:?}: {text}"),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (other, _) => unreachable!("{flags:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn join_token_skips_bootstrap_and_first_api_url_is_used() {
        assert!(!settings(&[]).unwrap().joins());
        assert!(settings(&["--join-token", "cvm_x"]).unwrap().joins());
        assert_eq!(settings(&["--listen", "[::]:443"]).unwrap().api_url(), "https://a.example:443");
        let named = settings(&["--advertise-api", "https://b:1,https://c:2"]).unwrap();
        assert_eq!(named.api_url(), "https://b:1");
    }

    #[test]
    fn existing_settings_are_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cvlan/api.env");
        let write = |host: &str| ServiceSettings::new(host, Vec::new()).write(&file);
        assert!(write("a.example").unwrap());
        assert!(!write("a.example").unwrap(), "a second run goes on");
        let refused = write("b.example").unwrap_err().to_string();
        assert!(refused.contains("is already set up"), "{refused}");
        assert!(fs::read_to_string(&file).unwrap().contains("https://a.example:8444"));
    }
}
