//! Removes the hosts file blocks whose device is gone, such as those of a container that was killed.

use cvlan_system::name_table::{NameBlock, NameTable};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// A block outlives its device by this long, so that a restart or an update leaves it alone.
const DEVICE_GRACE: Duration = Duration::from_secs(60);

/// The blocks without a device, each with the time when it was first seen in that state.
#[derive(Default)]
pub(super) struct AbandonedBlocks(BTreeMap<String, Instant>);

impl AbandonedBlocks {
    /// Checks the file `path`. Call it periodically.
    pub fn remove_expired(
        &mut self,
        path: &Path,
        device_exists: impl Fn(&str) -> bool,
        now: Instant,
    ) -> io::Result<()> {
        let missing = NameBlock::devices(path)?.into_iter().filter(|device| !device_exists(device));
        let since = |device: &String| self.0.get(device).copied().unwrap_or(now);
        self.0 = missing.map(|device| (device.clone(), since(&device))).collect();
        for (device, _) in self.0.extract_if(.., |_, since| now - *since >= DEVICE_GRACE) {
            NameBlock::new(path.to_owned(), &device).remove()?;
            tracing::info!(
                "removed the names of {device} from {}: the device is gone",
                path.display()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_removed_after_a_minute_without_its_device() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hosts");
        std::fs::write(&path, "").unwrap();
        for device in ["a", "b", "c"] {
            let lines = |_: &[u8]| vec!["10.0.0.1 db.office.internal".to_owned()];
            NameBlock::new(path.clone(), device).set_exclusive(lines, |_, _| false).unwrap();
        }
        let (mut blocks, start) = (AbandonedBlocks::default(), Instant::now());
        // Device b returns for a moment, which restarts its minute.
        for (seconds, devices, kept) in
            [(0, "a", "abc"), (30, "ab", "abc"), (59, "a", "abc"), (60, "a", "ab"), (119, "a", "a")]
        {
            let now = start + Duration::from_secs(seconds);
            blocks.remove_expired(&path, |device| devices.contains(device), now).unwrap();
            assert_eq!(NameBlock::devices(&path).unwrap().concat(), kept, "{seconds} s");
        }
    }
}
