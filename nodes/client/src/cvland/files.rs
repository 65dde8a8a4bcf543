//! What the data daemon keeps: `config.json`, 0600, replaced as a whole or not at all.
//!
//! `config.json` outlives versions of the program: JSON, unknown fields ignored.

use super::config::{Config, Peer, Routes};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_dataplane::access::AccessTable;
use cvlan_dataplane::files::{FileError, dir_sync, read, replace};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use uuid::Uuid;

const CONFIG: &str = "config.json";

/// The data that the next start needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedState {
    /// The last configuration.
    pub config: Option<Config>,
    /// Addresses of the controllers.
    pub controllers: Vec<IpAddr>,
    /// DNS names of the controllers and of the proxy.
    pub control_names: Vec<String>,
    /// Subnet routes and the exit node.
    pub routes: Routes,
    /// A serialised [`AccessTable`]; empty if there are no access rules.
    pub access: Vec<u8>,
    /// See `saved_names.rs`; empty in the file of an older version.
    pub names: Vec<u8>,
}

/// The file that holds the last configuration.
pub(crate) struct ConfigFile {
    path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct SavedConfig {
    checkpoint: String,
    addresses: Vec<IpNet>,
    peers: Vec<SavedPeer>,
    #[serde(default)]
    controllers: Vec<IpAddr>,
    #[serde(default)]
    control_names: Vec<String>,
    #[serde(default)]
    routes: Routes,
    /// Base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    access: String,
    /// Base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    names: String,
}

#[derive(Serialize, Deserialize)]
struct SavedPeer {
    node_id: Uuid,
    public_key: String,
    addresses: Vec<IpAddr>,
    endpoints: Vec<SocketAddr>,
}

impl ConfigFile {
    pub fn new(dir: &Path) -> Self {
        Self { path: dir.join(CONFIG) }
    }

    pub fn exists(&self) -> bool {
        self.path.symlink_metadata().is_ok()
    }

    pub fn load(&self) -> Result<Option<SavedState>, FileError> {
        let Some(text) = read(&self.path)? else { return Ok(None) };
        let damaged =
            |what: String| FileError::Config { path: self.path.display().to_string(), what };
        let saved: SavedConfig =
            serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
        let mut peers = Vec::with_capacity(saved.peers.len());
        for SavedPeer { node_id, public_key, addresses, endpoints } in saved.peers {
            let key =
                BASE64.decode(&public_key).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
            let public_key = key.ok_or_else(|| damaged(format!("invalid key for {node_id}")))?;
            peers.push(Peer { node_id, public_key, addresses, endpoints });
        }
        let config = Config { checkpoint: saved.checkpoint, addresses: saved.addresses, peers };
        let (controllers, control_names, routes) =
            (saved.controllers, saved.control_names, saved.routes);
        let access = BASE64.decode(&saved.access).ok();
        let access = access.filter(|access| AccessTable::from_bytes(access).is_some());
        let access = access.ok_or_else(|| damaged("invalid access rules".to_owned()))?;
        let names = BASE64.decode(&saved.names).unwrap_or_default();
        Ok(Some(SavedState {
            config: Some(config),
            controllers,
            control_names,
            routes,
            access,
            names,
        }))
    }

    /// Does nothing if there is no configuration.
    pub fn save(&self, state: &SavedState) -> Result<(), FileError> {
        let Some(config) = &state.config else { return Ok(()) };
        let peers = config.peers.iter().map(|peer| SavedPeer {
            node_id: peer.node_id,
            public_key: BASE64.encode(peer.public_key),
            addresses: peer.addresses.clone(),
            endpoints: peer.endpoints.clone(),
        });
        let (checkpoint, addresses) = (config.checkpoint.clone(), config.addresses.clone());
        let (controllers, routes) = (state.controllers.clone(), state.routes.clone());
        let (peers, access) = (peers.collect(), BASE64.encode(&state.access));
        let control_names = state.control_names.clone();
        let saved = SavedConfig {
            checkpoint,
            addresses,
            peers,
            controllers,
            control_names,
            routes,
            access,
            names: BASE64.encode(&state.names),
        };
        let text = serde_json::to_vec(&saved).map_err(|error| FileError::Config {
            path: self.path.display().to_string(),
            what: error.to_string(),
        })?;
        replace(&self.path, &text)
    }

    /// Renames a corrupt file, keeping it for inspection.
    pub fn set_aside(&self) -> Result<(), FileError> {
        let aside = fs::rename(&self.path, self.path.with_extension("damaged"));
        match aside
            .map_err(|source| FileError::Io { path: self.path.display().to_string(), source })
        {
            // The file cannot be overwritten either, so it is still there at the next start.
            Err(FileError::Io { source, .. })
                if source.kind() == io::ErrorKind::ReadOnlyFilesystem =>
            {
                Ok(())
            }
            aside => aside,
        }
    }

    pub fn remove(&self) -> Result<(), FileError> {
        match fs::remove_file(&self.path) {
            Ok(()) => dir_sync(&self.path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
        .map_err(|source| FileError::Io { path: self.path.display().to_string(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cvland::config::{Exit, Forwarded, RemoteSubnet};

    #[test]
    fn config_round_trips_and_corruption_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = ConfigFile::new(dir.path());
        assert_eq!(file.load().unwrap(), None);
        let peer = Peer {
            node_id: Uuid::from_bytes([7; 16]),
            public_key: [9; 32],
            addresses: vec!["10.0.0.3".parse().unwrap(), "fd00::3".parse().unwrap()],
            endpoints: vec!["[2001:db8::1]:51820".parse().unwrap()],
        };
        let addresses = vec!["10.0.0.2/24".parse().unwrap(), "fd00::2/64".parse().unwrap()];
        let config = Config { checkpoint: "a.1".into(), addresses, peers: vec![peer] };
        let controllers = vec!["10.0.0.250".parse().unwrap()];
        let network = "192.168.1.0/24".parse().unwrap();
        let forwarded = vec![Forwarded { network, masquerade: true, inbound: true }];
        let behind = vec![RemoteSubnet { network, router: Uuid::from_bytes([7; 16]) }];
        let internet = vec!["0.0.0.0/0".parse().unwrap()];
        let exit = Some(Exit { router: Uuid::from_bytes([7; 16]), internet, answers_dns: true });
        let [rejected, standby, excluded] = ["10.1.0.0/16", "10.2.0.0/16", "192.168.1.0/25"]
            .map(|text| vec![text.parse().unwrap()]);
        let routes =
            Routes { behind, forwarded, exit, rejected, standby, excluded, ..Routes::default() };
        // A field of a network map.
        let access = vec![10, 1, b'a'];
        let control_names = vec!["ctl.example".to_owned()];
        let state = SavedState {
            config: Some(config),
            controllers,
            control_names,
            routes,
            access,
            names: vec![7],
        };
        file.save(&state).unwrap();
        assert_eq!(file.load().unwrap(), Some(state));
        let text = fs::read_to_string(&file.path).unwrap();
        fs::write(&file.path, text.replacen('{', r#"{"later": 1,"#, 1)).unwrap();
        assert!(file.load().unwrap().is_some());
        // An older version wrote none of these fields.
        let older = ["rejected", "standby", "excluded", "control_names", "answers_dns"]
            .iter()
            .fold(text.clone(), |text, name| text.replace(name, "other"));
        fs::write(&file.path, older).unwrap();
        let routes = file.load().unwrap().unwrap().routes;
        assert_eq!((routes.behind.len(), routes.rejected.len()), (1, 0));
        let no_key = text.replace("CQkJ", "====");
        let no_rules = text.replace("CgFh", "CgFhCg==");
        for damaged in ["", "{", &text[..text.len() / 2], &no_key, &no_rules] {
            fs::write(&file.path, damaged).unwrap();
            assert_eq!(file.load().err().unwrap().code(), "config_damaged", "{damaged:?}");
        }
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file.load().unwrap(), None);
    }
}
