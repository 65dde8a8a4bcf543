//! `preferences.json`: the user's settings, and the networks that the machine knows.

use crate::preferences::{HostPreferences, InterfacePattern, OverlapMode};
use cvlan_tunnel_state::files::{FileError, read, replace};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

const FILE: &str = "preferences.json";

/// The flags and variables that `cvlancli set` can override.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Variables {
    /// `CVLAN_NAMES` is not `auto`.
    pub ignores_dns: bool,
    pub overlap: OverlapMode,
    pub docker_short_names: Option<bool>,
    pub trusted_interfaces: Vec<InterfacePattern>,
    pub forward_trusted_only: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedPreferences {
    pub values: HostPreferences,
    /// `cvlancli down` has run, without a duration.
    pub is_down: bool,
    /// `docker_short_names` is on only because version 0.2 behaved so.
    pub has_inherited_short_names: bool,
    /// Who has set `tailscale_exemption`; `None` until an upgraded machine has learnt what it had.
    pub exemption_author: Option<Author>,
    /// As of the last start.
    variables: Variables,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Author {
    Agent,
    Root,
}

impl SavedPreferences {
    /// Replaces what the machine has inherited from an older version with the defaults of a new enrolment.
    pub fn prepare_enrolment(&mut self) {
        if self.exemption_author != Some(Author::Root) {
            self.set_exemption(true, Author::Agent);
        }
    }

    pub fn set_exemption(&mut self, is_on: bool, author: Author) {
        self.values.tailscale_exemption = is_on;
        self.exemption_author = Some(author);
    }

    /// Applies the variables that have changed since the last start.
    pub fn follow(&mut self, variables: Variables) {
        let before = std::mem::replace(&mut self.variables, variables.clone());
        if variables.ignores_dns != before.ignores_dns {
            self.values.accept_dns = !variables.ignores_dns;
        }
        if variables.overlap != before.overlap {
            self.values.overlap = variables.overlap;
        }
        if variables.docker_short_names != before.docker_short_names {
            self.values.docker_short_names = variables.docker_short_names.unwrap_or_default();
            self.has_inherited_short_names = false;
        }
        if variables.trusted_interfaces != before.trusted_interfaces {
            self.values.trusted_interfaces = variables.trusted_interfaces;
        }
        if variables.forward_trusted_only != before.forward_trusted_only {
            self.values.forward_trusted_only = variables.forward_trusted_only;
        }
    }
}

pub(super) struct PreferenceFile {
    path: PathBuf,
    /// The file's content; `None` if it does not exist.
    pub saved: Option<SavedPreferences>,
}

impl PreferenceFile {
    /// A damaged file counts as the defaults, with which all private traffic uses the tunnel.
    pub fn open(state_dir: &Path) -> Result<Self, FileError> {
        let path = state_dir.join(FILE);
        let text = match read(&path) {
            Err(FileError::Io { source, .. }) if source.kind() == io::ErrorKind::InvalidData => {
                Some(String::new())
            }
            text => text?,
        };
        let saved = text.map(|text| {
            serde_json::from_str(&text).unwrap_or_else(|error| {
                tracing::error!(
                    "cannot parse {}: {error}; using the default settings, except for \
                     --offered-routes-only, --forward-trusted-only and --strict-routes, until \
                     you restore yours with `cvlancli set`",
                    path.display()
                );
                // It must not pass for an older version's file, which can open more.
                SavedPreferences {
                    exemption_author: Some(Author::Agent),
                    ..SavedPreferences::default()
                }
            })
        });
        Ok(Self { path, saved })
    }

    /// Does nothing if the file is current.
    pub fn save(&mut self, preferences: &SavedPreferences) -> Result<(), FileError> {
        if self.saved.as_ref() == Some(preferences) {
            return Ok(());
        }
        let json = serde_json::to_vec_pretty(preferences).map_err(|error| FileError::Io {
            path: self.path.display().to_string(),
            source: io::Error::other(error),
        })?;
        replace(&self.path, &json)?;
        self.saved = Some(preferences.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OverlapMode::{Auto, Cvlan, Local};

    #[test]
    fn a_choice_holds_until_its_variable_changes() {
        let dir = tempfile::tempdir().unwrap();
        for (variable, chosen, expected) in [
            (Local, None, Local),
            (Local, Some(Cvlan), Cvlan),
            (Local, None, Cvlan),
            (Auto, None, Auto),
            (Auto, Some(Local), Local),
            (Auto, None, Local),
        ] {
            let mut file = PreferenceFile::open(dir.path()).unwrap();
            let mut preferences = file.saved.clone().unwrap_or_default();
            preferences.follow(Variables { overlap: variable, ..Variables::default() });
            preferences.values.overlap = chosen.unwrap_or(preferences.values.overlap);
            assert_eq!(preferences.values.overlap, expected);
            file.save(&preferences).unwrap();
        }
    }

    #[test]
    fn the_variable_limits_forwarding_from_the_first_start() {
        let mut preferences = SavedPreferences::default();
        for (variable, chosen, expected) in [
            (true, None, true),
            (true, Some(false), false),
            (true, None, false),
            (false, Some(true), true),
            (false, None, true),
        ] {
            preferences
                .follow(Variables { forward_trusted_only: variable, ..Variables::default() });
            let is_limited = &mut preferences.values.forward_trusted_only;
            *is_limited = chosen.unwrap_or(*is_limited);
            assert_eq!(*is_limited, expected, "{variable} {chosen:?}");
        }
    }
}
