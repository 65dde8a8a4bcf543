//! A vrouter's last report about a backup DNS server, as stored in the state.

use cvlan_proto::v1;

#[derive(Clone, Debug, PartialEq)]
pub struct BackupDnsRecord {
    pub(super) report: v1::BackupDnsReport,
    /// The vrouter's version at the time of the report.
    pub(super) version: String,
}
