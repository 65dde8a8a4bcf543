//! Saves and installs a copy of /etc/cvlan. The copy has only directories and regular files.

use crate::setup::program::output;
use anyhow::{Context, ensure};
use cvlan_admin::service::delivery::backup_dir::bundle::{SecretBundle, is_contained};
use cvlan_admin::service::delivery::backup_dir::layout::list_names;
use serde::{Deserialize, Serialize};
use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The entries of the bundle.
const FILES: &str = "etc";
const INDEX: &str = "etc.json";
const PERMISSION_BITS: u32 = 0o777;
/// Like `LD_*`, these variables select the code that a program runs. The units pass them to programs of root.
const LOADER_VARIABLES: [&str; 7] =
    ["BASH_ENV", "ENV", "GCONV_PATH", "GLIBC_TUNABLES", "LOCPATH", "NLSPATH", "PATH"];

#[derive(Serialize, Deserialize)]
struct SettingsEntry {
    path: PathBuf,
    is_dir: bool,
    mode: u32,
    /// USER:GROUP, by name, because the IDs differ between hosts.
    owner: String,
}

/// Follows links. It skips entries without content: dangling links, loops, sockets and pipes.
pub fn save(top: &Path, bundle: &mut SecretBundle) -> anyhow::Result<()> {
    let mut index = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(path) = pending.pop() {
        let Ok(source) = top.join(&path).canonicalize() else { continue };
        let shown = || source.display().to_string();
        let found = source.metadata().with_context(shown)?;
        let mut parents = path.ancestors().skip(1).flat_map(|it| top.join(it).canonicalize());
        if found.is_file() {
            bundle.add_file(Path::new(FILES).join(&path), &source)?;
        } else if found.is_dir() && !parents.any(|parent| parent.starts_with(&source)) {
            pending.extend(
                list_names(&source).with_context(shown)?.iter().map(|name| path.join(name)),
            );
        } else {
            continue;
        }
        let owner = output(Command::new("stat").args(["-c", "%U:%G"]).arg(&source))?;
        let mode = found.permissions().mode() & PERMISSION_BITS;
        index.push(SettingsEntry { path, is_dir: found.is_dir(), mode, owner });
    }
    bundle.add(INDEX, serde_json::to_vec_pretty(&index)?);
    Ok(())
}

/// The checked entries with their content, each directory before its files.
pub struct SavedSettings(Vec<(SettingsEntry, Vec<u8>)>);

impl SavedSettings {
    pub fn open(unpacked: &Path) -> anyhow::Result<Self> {
        let index = fs::read(unpacked.join(INDEX)).context(INDEX)?;
        let mut entries = Vec::new();
        for entry in serde_json::from_slice::<Vec<SettingsEntry>>(&index).context(INDEX)? {
            let path = &entry.path;
            ensure!(
                is_contained(path) && entry.mode <= PERMISSION_BITS,
                "the saved settings are forged: {path:?} has a special mode, or is outside their \
                 directory (hint: remove the newest .host.age file)"
            );
            let mut content = Vec::new();
            if !entry.is_dir {
                content = fs::read(unpacked.join(FILES).join(path))
                    .with_context(|| path.display().to_string())?;
            }
            if path.extension().is_some_and(|it| it == "env") {
                content = drop_loader_variables(path, &content);
            }
            entries.push((entry, content));
        }
        Ok(Self(entries))
    }

    /// Keeps the files that `top` already has.
    pub fn install(&self, top: &Path) -> anyhow::Result<()> {
        for (entry, content) in &self.0 {
            let path = top.join(&entry.path);
            if path.symlink_metadata().is_err() {
                create(&path, entry, content).with_context(|| path.display().to_string())?;
            } else if fs::read(&path).is_ok_and(|kept| kept != *content) {
                eprintln!(
                    "cvlan-api: warning: {} differs from the backup, and is kept",
                    path.display()
                );
            }
        }
        Ok(())
    }
}

fn create(path: &Path, entry: &SettingsEntry, content: &[u8]) -> std::io::Result<()> {
    if entry.is_dir {
        fs::create_dir(path)?;
    } else {
        let mut draft = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        draft.write_all(content)?;
        draft.as_file().sync_all()?;
        draft.persist_noclobber(path)?;
    }
    fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    if let Err(error) = output(Command::new("chown").args(["-h", "--", &entry.owner]).arg(path)) {
        eprintln!("cvlan-api: warning: {} belongs to root: {error}", path.display());
    }
    Ok(())
}

fn drop_loader_variables(path: &Path, content: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    // systemd also ends a line at a carriage return.
    for line in content.split_inclusive(|byte| b"\r\n".contains(byte)) {
        let text = String::from_utf8_lossy(line);
        let name = text.split_once('=').map_or("", |(name, _)| name.trim());
        if name.starts_with("LD_") || LOADER_VARIABLES.contains(&name) {
            eprintln!(
                "cvlan-api: warning: {name:?} in {path:?} is not restored, because it can run code as root"
            );
        } else {
            kept.extend_from_slice(line);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery_key::generate;
    use cvlan_admin::service::delivery::backup_dir::bundle::BundleAuthor::Root;

    #[test]
    fn a_restore_installs_no_links_special_modes_or_loader_variables() {
        let top = tempfile::tempdir().unwrap();
        let at = |name| top.path().join(name);
        let script = r"mkdir old; cd old; printf 'A=1\r LD_PRELOAD =x\nB=2\n' >api.env; chmod 4750 api.env
            ln -s api.env link; ln -s nowhere dangling; ln -s .. loop; mkfifo pipe";
        output(Command::new("sh").args(["-ec", script]).current_dir(&top)).unwrap();
        let mut bundle = SecretBundle::default();
        save(&at("old"), &mut bundle).unwrap();
        bundle.unpack(&at("saved")).unwrap();
        SavedSettings::open(&at("saved")).unwrap().install(&at("new")).unwrap();
        assert_eq!(list_names(&at("new")).unwrap(), ["api.env", "link"]);
        assert_eq!(fs::read_to_string(at("new/api.env")).unwrap(), "A=1\rB=2\n");
        assert_eq!(at("new/link").symlink_metadata().unwrap().permissions().mode(), 0o100_750);

        for (path, mode) in [("a", 0o4755), ("../a", 0o700), ("/a", 0o700)] {
            let entry =
                SettingsEntry { path: path.into(), is_dir: true, mode, owner: String::new() };
            fs::write(at("saved/etc.json"), serde_json::to_vec(&[entry]).unwrap()).unwrap();
            assert!(SavedSettings::open(&at("saved")).is_err(), "{path}");
        }
    }

    #[test]
    fn a_restore_authenticates_only_unchanged_files_of_its_key() {
        let key = generate();
        let other = generate();
        for (writer, content, wanted) in
            [(&key, "A=1", true), (&key, "A=2", false), (&other, "A=1", false)]
        {
            let mut bundle = SecretBundle::default();
            bundle.add("etc/api.env", "A=1");
            bundle.authenticate(Root.secret(writer).unwrap().as_bytes()).unwrap();
            bundle.add("etc/api.env", content);
            let file = bundle.encrypt(&key.to_public()).unwrap();
            assert_eq!(
                SecretBundle::decrypt(&file, &key).unwrap().verify(&key, Root).unwrap(),
                wanted
            );
        }
    }
}
