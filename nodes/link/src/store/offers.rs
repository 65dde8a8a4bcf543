//! Records the subnets that this machine has advertised, so that those it no longer advertises can
//! be withdrawn.

use super::{Store, StoreError};
use ipnet::IpNet;
use rusqlite::Connection;

const SCHEMA: &str =
    "CREATE TABLE IF NOT EXISTS offer (prefix TEXT PRIMARY KEY) STRICT, WITHOUT ROWID";

/// Creates the table, which databases of older versions lack.
pub(super) fn prepare(sql: &Connection) -> Result<(), StoreError> {
    Ok(sql.execute_batch(SCHEMA)?)
}

impl Store {
    /// Returns all offers that a controller may have received.
    pub fn offers(&self) -> Result<Vec<IpNet>, StoreError> {
        let mut query = self.sql.prepare("SELECT prefix FROM offer ORDER BY prefix")?;
        let prefixes = query.query_map([], |row| row.get::<_, String>(0))?;
        let prefixes = prefixes.map(|text| text?.parse().map_err(|_| StoreError::Corrupt("offer")));
        prefixes.collect()
    }

    /// Replaces the stored offers.
    pub fn set_offers(&mut self, offers: &[IpNet]) -> Result<(), StoreError> {
        self.change(|tx| {
            tx.execute("DELETE FROM offer", [])?;
            let mut insert = tx.prepare("INSERT OR IGNORE INTO offer VALUES (?)")?;
            offers.iter().try_for_each(|offer| insert.execute([offer.to_string()]).map(drop))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let offers = ["10.1.0.0/16", "fd01::/64"].map(|text| text.parse().unwrap());
        Store::open(dir.path()).unwrap().set_offers(&offers).unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        assert_eq!(store.offers().unwrap(), offers);
        store.delete_identity().unwrap();
        assert_eq!(store.offers().unwrap(), []);
    }
}
