//! The audit log: events, changes, proofs and exports.

use crate::declaration::*;

operations! {
    "log"

    /// Returns a page of events, or streams them.
    EventList: GET(Past) "/log/events" Requires(AuditRead, Own), () => EVENTS EventList [query: query::EVENTS];
    /// Lists commands with the settings before and after, newest first.
    ChangeList: GET(Past) "/log/changes" Requires(AuditRead, Own), () => OK ChangeList [query: query::CHANGES];
    /// Compares a tenant's settings at two moments.
    DiffGet { t }: GET(Live) "/tenants/{t}/diff" Requires(AuditRead, Tenant), () => OK Diff [query: query::DIFF];
    /// Counts a tenant's events in equal intervals.
    ActivityGet { t }: GET(Live) "/tenants/{t}/activity" Requires(AuditRead, Tenant), () => OK Activity [query: query::ACTIVITY];
    /// Lists logins, refusals and lockouts, newest first.
    LoginList: GET(Live) "/log/logins" Requires(AuditRead, Own), () => OK LoginRecordList [query: query::LOGINS];
    /// Lists the checkpoints of the log.
    CheckpointList: GET(Live) "/log/checkpoints" Requires(AuditRead, Own), () => OK CheckpointList;
    /// Opens a checkpoint of the log.
    CheckpointCreate: POST "/log/checkpoint" Requires(ClusterWrite, Cluster), () => OK CheckpointRecord
        [event: "system.checkpoint_opened", replay: Replay::Checkpoint, runs_on: RunsOn::Leader];
    /// Returns the latest tree head, signed by the voters.
    TreeHeadGet: GET(Live) "/log/checkpoint" Requires(AuditRead, Own), () => TEXT ();
    /// Returns the sizes of the log, and the state of its backups and sinks.
    LogStatsGet: GET(Live) "/log/stats" Requires(ClusterRead, Cluster), () => OK LogStats;
    /// Lists the public keys that sign tree heads.
    LogKeyList: GET(Live) "/log/keys" Requires(AuditRead, Own), () => OK LogKeyList;
    /// Returns an inclusion proof and a consistency proof.
    LogProofGet: GET(Live) "/log/proof" Requires(AuditRead, Own), () => OK LogProof [query: query::PROOF];
    /// Streams a verifiable export of the log.
    LogExport: GET(Live) "/log/export" Requires(AuditRead, Own), () => EXPORT ExportRecord [query: query::EXPORT];
    /// Returns a tile of the log's Merkle tree.
    LogTileGet { level, tile }: GET(Live) "/log/tile/{level}/{*tile}" Requires(AuditRead, Own), () => BYTES ();
    /// Sets the log's time back after a clock has run ahead.
    LogTimeRepair: POST "/log/repair-time" Requires(ClusterWrite, Cluster), () => NO_CONTENT () [event: "system.time_set_back"];
    /// Replays this controller's log, and compares the result with its state.
    LogVerify: POST "/log/verify" Requires(AuditRead, Cluster), () => OK LogVerification [runs_on: RunsOn::Receiver];
}
