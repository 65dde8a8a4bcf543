//! Controllers, vrouters, relays, the cluster's keys and backups.

use crate::declaration::*;

operations! {
    "cluster"

    /// Returns the OpenAPI document of this controller.
    OpenapiGet: GET(Live) "/openapi.json" Public, () => OK ();
    /// Returns the cluster's status.
    ClusterGet: GET(Live) "/cluster" Requires(ClusterRead, Cluster), () => OK ClusterStatus;
    /// Lists the cluster members.
    MemberList: GET(Live) "/cluster/members" Requires(ClusterRead, Cluster), () => OK MemberList [query: query::LIST_UNPAGED];
    /// Admits a controller, and returns its join token once.
    MemberCreate: POST "/cluster/members" Requires(ClusterWrite, Cluster), MemberAddRequest => CREATED MemberAddResponse [event: "member.admitted"];
    /// Returns a cluster member.
    MemberGet { member }: GET(Live) "/cluster/members/{member}" Requires(ClusterRead, Cluster), () => OK Member;
    /// Makes a learner permanent, or allows its promotion.
    MemberUpdate { member }: PATCH "/cluster/members/{member}" Requires(ClusterWrite, Cluster), MemberUpdateRequest => OK Member [event: "member.updated"];
    /// Removes a cluster member.
    MemberDelete { member }: DELETE "/cluster/members/{member}" Requires(ClusterWrite, Cluster), () => NO_CONTENT ()
        [event: "member.removed", runs_on: RunsOn::OtherMember];
    /// Makes a learner a voter.
    MemberPromote { member }: POST "/cluster/members/{member}/promote" Requires(ClusterWrite, Cluster), () => OK Member;
    /// Transfers leadership to a voter.
    LeaderTransfer: POST "/cluster/transfer-leader" Requires(ClusterWrite, Cluster), LeaderTransferRequest => OK Member;
    /// Returns the state of the cluster's certificate authority.
    CaGet: GET(Live) "/cluster/ca" Requires(ClusterRead, Cluster), () => OK CaStatus;
    /// Replaces the cluster's certificate authority.
    CaRotate: POST "/cluster/ca" Requires(ClusterWrite, Cluster), () => NO_CONTENT () [event: "system.ca_replaced"];
    /// Stops trusting the former certificate authority.
    CaRetire: POST "/cluster/ca/retire" Requires(ClusterWrite, Cluster), CaRetireRequest => NO_CONTENT () [event: "system.ca_retired"];
    /// Lets a machine, vrouter or controller return whose certificate was too old before the upgrade to 0.6.
    ClusterReadmit: POST "/cluster/readmit" Requires(ClusterWrite, Cluster), ReadmitRequest => NO_CONTENT () [event: "system.readmitted"];
    /// Replaces the cluster key.
    ClusterKeyRotate: POST "/cluster/key" Requires(ClusterWrite, Cluster), () => NO_CONTENT () [event: "system.cluster_key_replaced"];
    /// Returns the diagnostic files of each voter, by controller and file name.
    SupportFilesGet: GET(Live) "/cluster/support" Requires(ClusterRead, Cluster), () => OK ();
    /// Streams a backup of the log.
    BackupGet: GET(Live) "/cluster/backup" Requires(ClusterWrite, Cluster), () => BACKUP BackupRecord [query: query::BACKUP];
    /// Lists the stand-alone relays, and whether machines reach them.
    RelayList: GET(Live) "/cluster/relays" Requires(ClusterRead, Cluster), () => OK StandaloneRelayList [query: query::LIST_UNPAGED];
    /// Adds a stand-alone relay, and returns its key once.
    RelayCreate: POST "/cluster/relays" Requires(ClusterWrite, Cluster), RelayAddRequest => CREATED RelayAddResponse [event: "relay.added"];
    /// Returns a stand-alone relay.
    RelayGet { relay }: GET(Live) "/cluster/relays/{relay}" Requires(ClusterRead, Cluster), () => OK StandaloneRelay;
    /// Removes a stand-alone relay.
    RelayDelete { relay }: DELETE "/cluster/relays/{relay}" Requires(ClusterWrite, Cluster), () => NO_CONTENT () [event: "relay.removed"];
    /// Lists the vrouters.
    VrouterList: GET(Past) "/vrouters" Requires(ClusterRead, Cluster), () => OK VRouterList [query: query::LIST_UNPAGED];
    /// Admits a vrouter, and returns its join token once.
    VrouterCreate: POST "/vrouters" Requires(ClusterWrite, Cluster), VRouterAddRequest => CREATED VRouterAddResponse [event: "vrouter.admitted"];
    /// Returns a vrouter.
    VrouterGet { vrouter }: GET(Past) "/vrouters/{vrouter}" Requires(ClusterRead, Cluster), () => OK VRouter;
    /// Starts or stops draining a vrouter.
    VrouterUpdate { vrouter }: PATCH "/vrouters/{vrouter}" Requires(ClusterWrite, Cluster), VRouterUpdateRequest => OK VRouter
        [event: "vrouter.drained"];
    /// Removes a vrouter.
    VrouterDelete { vrouter }: DELETE "/vrouters/{vrouter}" Requires(ClusterWrite, Cluster), () => NO_CONTENT () [event: "vrouter.removed"];
    /// Lists the gateways that a vrouter hosts.
    VrouterGatewayList { vrouter }: GET(Past) "/vrouters/{vrouter}/gateways" Requires(ClusterRead, Cluster), () => OK GatewayList
        [query: query::LIST_UNPAGED];
    /// Lists what removing a vrouter would affect.
    VrouterConsequenceList { vrouter }: GET(Past) "/vrouters/{vrouter}/consequences" Requires(ClusterRead, Cluster), () => OK ConsequenceList;
}
