//! A machine in userspace mode cannot forward. It reports that, so that its routes fail over to
//! another machine.

use super::{Forwarding, format_networks, unreachable_warning};
use cvlan_link::local::Warning;
use tokio::sync::watch;

/// Replaces the [`Forwarder`](super::Forwarder) in userspace mode.
pub struct ForwardingRefusal {
    desired: watch::Receiver<Forwarding>,
    warnings_tx: watch::Sender<Vec<Warning>>,
}

impl ForwardingRefusal {
    pub(in crate::cvland) fn new(
        desired: watch::Receiver<Forwarding>,
        warnings_tx: watch::Sender<Vec<Warning>>,
    ) -> Self {
        Self { desired, warnings_tx }
    }

    /// Runs until the daemon is dropped.
    pub async fn run(mut self) {
        loop {
            let desired = self.desired.borrow_and_update().clone();
            let networks = || desired.networks.iter().map(|forwarded| forwarded.network);
            let warnings = (!desired.networks.is_empty()).then(|| {
                let detail = format!(
                    "cannot forward packets to {}: the router runs with --userspace, which \
                     does not support forwarding; choose another router",
                    format_networks(networks())
                );
                unreachable_warning("forwarding_failed", detail, networks())
            });
            self.warnings_tx.send_replace(warnings.into_iter().collect());
            if self.desired.changed().await.is_err() {
                return;
            }
        }
    }
}
