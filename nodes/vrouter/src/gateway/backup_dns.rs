//! Feeds a gateway's backup DNS server, and keeps the controllers' record of it current.

use super::{FAULT_POLL_INTERVAL, Gateway, RETRY_DELAY};
use crate::backup_dns::BackupDnsServer;
use cvlan_link::feed::feed;
use cvlan_link::store::StoreError;
use std::convert::Infallible;
use tokio::sync::watch;
use tokio::time::sleep;

impl Gateway {
    pub fn backup_dns_server(&self) -> BackupDnsServer<'_> {
        BackupDnsServer::new(&self.backup_dns, self.common.resolvers.clone(), self.common.offloads)
    }

    /// Returns only if the local state fails.
    pub(super) async fn run_backup_dns(&self, server: &mut BackupDnsServer<'_>) -> StoreError {
        // Acknowledgements follow the gateway's own data plane, so this has no receiver.
        let (running, queue) = (watch::Sender::new(None), &self.backup_dns.queue);
        queue.request_full_resync();
        tokio::select! {
            error = feed(&self.store, queue, server, &running) => error,
            never = self.report_backup_dns() => match never {},
        }
    }

    async fn report_backup_dns(&self) -> Infallible {
        loop {
            let report = self.backup_dns.report();
            let part = self.listed.borrow().backup_dns.clone();
            // The stored entry may be from a controller that is gone or has been rolled back.
            if self.common.list_at.get().is_some()
                && part.is_some_and(|part| part.report.as_ref() != Some(&report))
                && let Err(error) = self.post("backup-dns", &report).await
            {
                tracing::warn!(
                    cvlan = %self.name(),
                    "cannot report the backup DNS server's status to a controller: {error}; \
                     retrying"
                );
                sleep(RETRY_DELAY).await;
            }
            sleep(FAULT_POLL_INTERVAL).await;
        }
    }
}
