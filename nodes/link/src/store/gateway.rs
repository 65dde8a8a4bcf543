//! A vrouter's extra tables in `state.db`. Its own database holds the gateway list's revision and
//! the key that decrypts shared gateway keys. Each gateway's database holds its list entry and its
//! peers' last seen endpoints.

use super::{Store, StoreError};
use cvlan_proto::Message;
use cvlan_proto::v1::VRouterGateway;
use rusqlite::{OptionalExtension, params};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS gateways (
  one      INTEGER PRIMARY KEY CHECK (one = 1),
  revision TEXT NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS gateway (
  one  INTEGER PRIMARY KEY CHECK (one = 1),
  body BLOB NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS endpoint (
  wg_key  BLOB PRIMARY KEY,
  address TEXT NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS box_key (
  one    INTEGER PRIMARY KEY CHECK (one = 1),
  secret BLOB NOT NULL
) STRICT;
";

/// An X25519 public key.
type Key = [u8; 32];

impl Store {
    /// Opens the state directory of a vrouter or of one of its gateways.
    pub fn open_vrouter(dir: &Path) -> Result<Self, StoreError> {
        let store = Self::open(dir)?;
        store.sql.execute_batch(SCHEMA)?;
        Ok(store)
    }

    /// Returns the revision of the last applied gateway list; empty before the first.
    pub fn gateways_revision(&self) -> Result<String, StoreError> {
        let row = self.sql.query_row("SELECT revision FROM gateways", [], |row| row.get(0));
        Ok(row.optional()?.unwrap_or_default())
    }

    /// Records the revision of an applied gateway list.
    pub fn set_gateways_revision(&mut self, revision: &str) -> Result<(), StoreError> {
        self.sql
            .execute("INSERT OR REPLACE INTO gateways (one, revision) VALUES (1, ?)", [revision])?;
        self.authorities_changed.send_replace(());
        Ok(())
    }

    /// Returns the X25519 private key that decrypts gateway keys from other vrouters. It is
    /// generated on first use.
    pub fn box_key(&mut self) -> Result<Key, StoreError> {
        let stored = self.sql.query_row("SELECT secret FROM box_key", [], |row| row.get(0));
        if let Some(key) = stored.optional()? {
            return Ok(key);
        }
        let mut key = Key::default();
        getrandom::fill(&mut key).map_err(|error| StoreError::Io {
            path: "randomness".to_owned(),
            source: std::io::Error::other(error.to_string()),
        })?;
        self.sql.execute("INSERT INTO box_key (one, secret) VALUES (1, ?)", [key])?;
        Ok(key)
    }

    /// Returns the gateway's entry, as last listed by a controller.
    pub fn gateway(&self) -> Result<Option<VRouterGateway>, StoreError> {
        let row =
            self.sql.query_row("SELECT body FROM gateway", [], |row| row.get::<_, Vec<u8>>(0));
        let gateway = row.optional()?.map(|body| VRouterGateway::decode(body.as_slice()));
        gateway.transpose().map_err(|_| StoreError::Corrupt("gateway"))
    }

    /// Stores the gateway's list entry.
    pub fn set_gateway(&mut self, gateway: &VRouterGateway) -> Result<(), StoreError> {
        let body = gateway.encode_to_vec();
        self.sql.execute("INSERT OR REPLACE INTO gateway (one, body) VALUES (1, ?)", [body])?;
        Ok(())
    }

    /// Returns the peers' last seen endpoints, by WireGuard key.
    pub fn endpoints(&self) -> Result<BTreeMap<Key, SocketAddr>, StoreError> {
        let mut query = self.sql.prepare_cached("SELECT wg_key, address FROM endpoint")?;
        let rows = query.query_map([], |row| Ok((row.get::<_, Key>(0)?, row.get(1)?)))?;
        let mut endpoints = BTreeMap::new();
        for row in rows {
            let (key, address): (_, String) = row?;
            endpoints.insert(key, address.parse().map_err(|_| StoreError::Corrupt("endpoint"))?);
        }
        Ok(endpoints)
    }

    /// Stores changed endpoints, and deletes those of removed peers.
    pub fn update_endpoints(
        &mut self,
        moved: &[(Key, SocketAddr)],
        removed: &[Key],
    ) -> Result<(), StoreError> {
        self.change(|tx| {
            let mut delete = tx.prepare_cached("DELETE FROM endpoint WHERE wg_key = ?")?;
            for key in removed {
                delete.execute([key])?;
            }
            let insert = "INSERT OR REPLACE INTO endpoint (wg_key, address) VALUES (?, ?)";
            let mut insert = tx.prepare_cached(insert)?;
            for (key, address) in moved {
                insert.execute(params![key, address.to_string()])?;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_and_peer_endpoints_are_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let gateway = VRouterGateway { cvlan: "office".into(), number: 3, ..Default::default() };
        let at = |port| SocketAddr::from(([192, 0, 2, 1], port));
        let mut store = Store::open_vrouter(dir.path()).unwrap();
        assert_eq!(
            (store.gateway().unwrap(), store.gateways_revision().unwrap()),
            (None, "".into())
        );
        store.set_gateway(&VRouterGateway::default()).unwrap();
        store.set_gateway(&gateway).unwrap();
        store.set_gateways_revision("7").unwrap();
        let box_key = store.box_key().unwrap();
        store.update_endpoints(&[([1; 32], at(1)), ([2; 32], at(2))], &[]).unwrap();
        store.update_endpoints(&[([1; 32], at(9))], &[[2; 32]]).unwrap();
        drop(store);

        let mut store = Store::open_vrouter(dir.path()).unwrap();
        assert_eq!(store.gateway().unwrap(), Some(gateway));
        assert_eq!(store.box_key().unwrap(), box_key);
        assert_eq!(store.gateways_revision().unwrap(), "7");
        assert_eq!(store.endpoints().unwrap(), BTreeMap::from([([1; 32], at(9))]));
    }
}
