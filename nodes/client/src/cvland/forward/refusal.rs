//! A machine in userspace mode cannot forward. It reports that, so that its routes fail over to
//! another machine.

use super::{Forwarding, cut_off, shown};
use cvlan_link::local::Warning;
use tokio::sync::watch;

/// Replaces the [`Forwarder`](super::Forwarder) in userspace mode.
pub struct ForwardingRefusal {
    wanted: watch::Receiver<Forwarding>,
    troubles: watch::Sender<Vec<Warning>>,
}

impl ForwardingRefusal {
    pub(in crate::cvland) fn new(
        wanted: watch::Receiver<Forwarding>,
        troubles: watch::Sender<Vec<Warning>>,
    ) -> Self {
        Self { wanted, troubles }
    }

    /// Runs until the daemon is dropped.
    pub async fn run(mut self) {
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            let networks = || wanted.networks.iter().map(|forwarded| forwarded.network);
            let warnings = (!wanted.networks.is_empty()).then(|| {
                let detail = format!(
                    "cannot forward packets to {}: this machine runs with --userspace, which \
                     does not support forwarding; choose another router",
                    shown(networks())
                );
                cut_off("forwarding_failed", detail, networks())
            });
            self.troubles.send_replace(warnings.into_iter().collect());
            if self.wanted.changed().await.is_err() {
                return;
            }
        }
    }
}
