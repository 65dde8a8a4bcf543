//! Controllers, vrouters, the cluster's keys and backups.

use crate::http::admin::route::Access::{Public, Requires};
use crate::http::admin::route::PermissionScope::Cluster;
use crate::http::admin::route::{Area, area};
use crate::http::admin::{export, openapi, query, reply, support};
use crate::http::headers::BASE;
use crate::service;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "cluster"

    /// Returns the OpenAPI document of this controller.
    openapiGet: GET(Live) "/openapi.json" Public, &[], "" => OK "" ""
        c openapi::serve(&c);
    /// Returns the cluster's status.
    clusterGet: GET(Live) "/cluster" Requires(P::ClusterRead, Cluster), &[], "" => OK "ClusterStatus" ""
        c reply::ok(service::system::status(&c.app, &c.head).await?);
    /// Lists the cluster members.
    memberList: GET(Live) "/cluster/members" Requires(P::ClusterRead, Cluster), query::LIST_UNPAGED, "" => OK "MemberList" ""
        c reply::ok(service::member::list(&c.app, &c.head, &c.query).await?);
    /// Admits a controller, and returns its join token once.
    memberCreate: POST "/cluster/members" Requires(P::ClusterWrite, Cluster), &[], "MemberAddRequest" => CREATED "MemberAddResponse" "member.admitted"
        c {
            let made = service::member::add(&c.app, c.caller()?, c.json()?).await?;
            let id = made.body.member.as_ref().map(|m| m.id).unwrap_or_default();
            reply::created(format!("{BASE}/cluster/members/{id}"), made)
        };
    /// Returns a cluster member.
    memberGet: GET(Live) "/cluster/members/{member}" Requires(P::ClusterRead, Cluster), &[], "" => OK "Member" ""
        c reply::ok(service::member::get(&c.app, &c.head, c.param("member")).await?);
    /// Removes a cluster member.
    memberDelete: DELETE "/cluster/members/{member}" Requires(P::ClusterWrite, Cluster), &[], "" => NO_CONTENT "" "member.removed"
        c reply::no_content(service::member::remove(&c.app, c.caller()?, c.param("member")).await?);
    /// Makes a learner a voter.
    memberPromote: POST "/cluster/members/{member}/promote" Requires(P::ClusterWrite, Cluster), &[], "" => OK "Member" ""
        c reply::ok(service::member::promote(&c.app, c.caller()?, c.param("member")).await?);
    /// Transfers leadership to a voter.
    leaderTransfer: POST "/cluster/transfer-leader" Requires(P::ClusterWrite, Cluster), &[], "LeaderTransferRequest" => OK "Member" ""
        c reply::ok(service::member::transfer(&c.app, c.caller()?, c.json()?).await?);
    /// Returns the state of the cluster's certificate authority.
    caGet: GET(Live) "/cluster/ca" Requires(P::ClusterRead, Cluster), &[], "" => OK "CaStatus" ""
        c reply::ok(service::certificates::ca::status(&c.app, &c.head));
    /// Replaces the cluster's certificate authority.
    caRotate: POST "/cluster/ca" Requires(P::ClusterWrite, Cluster), &[], "" => NO_CONTENT "" "system.ca_replaced"
        c reply::no_content(service::certificates::ca::replace(&c.app, c.caller()?).await?);
    /// Stops trusting the former certificate authority.
    caRetire: POST "/cluster/ca/retire" Requires(P::ClusterWrite, Cluster), &[], "CaRetireRequest" => NO_CONTENT "" "system.ca_retired"
        c reply::no_content(service::certificates::ca::retire(&c.app, c.caller()?, c.json()?).await?);
    /// Replaces the cluster key.
    clusterKeyRotate: POST "/cluster/key" Requires(P::ClusterWrite, Cluster), &[], "" => NO_CONTENT "" "system.cluster_key_replaced"
        c reply::no_content(service::cluster_key::replace(&c.app, c.caller()?).await?);
    /// Returns the diagnostic files of each voter, by controller and file name.
    supportFilesGet: GET(Live) "/cluster/support" Requires(P::ClusterRead, Cluster), &[], "" => OK "" ""
        c reply::ok(support::files(&c).await?);
    /// Streams a backup of the log.
    backupGet: GET(Live) "/cluster/backup" Requires(P::ClusterWrite, Cluster), query::BACKUP, "" => BACKUP "BackupRecord" ""
        c export::backup(c).await;
    /// Lists the vrouters.
    vrouterList: GET(Past) "/vrouters" Requires(P::ClusterRead, Cluster), query::LIST_UNPAGED, "" => OK "VRouterList" ""
        c reply::ok(service::vrouter::list(&c.app, &c.head, c.read_time(), &c.query).await?);
    /// Admits a vrouter, and returns its join token once.
    vrouterCreate: POST "/vrouters" Requires(P::ClusterWrite, Cluster), &[], "VRouterAddRequest" => CREATED "VRouterAddResponse" "vrouter.admitted"
        c {
            let made = service::vrouter::add(&c.app, c.caller()?, c.json()?).await?;
            let id = made.body.vrouter.as_ref().map(|v| v.id.clone()).unwrap_or_default();
            reply::created(format!("{BASE}/vrouters/{id}"), made)
        };
    /// Returns a vrouter.
    vrouterGet: GET(Past) "/vrouters/{vrouter}" Requires(P::ClusterRead, Cluster), &[], "" => OK "VRouter" ""
        c reply::ok(service::vrouter::get(&c.app, &c.head, c.read_time(), c.param("vrouter")).await?);
    /// Starts or stops draining a vrouter.
    vrouterUpdate: PATCH "/vrouters/{vrouter}" Requires(P::ClusterWrite, Cluster), &[], "VRouterUpdateRequest" => OK "VRouter" "vrouter.drained"
        c reply::ok(service::vrouter::update(&c.app, c.caller()?, &c.head, c.param("vrouter"), c.json()?).await?);
    /// Removes a vrouter.
    vrouterDelete: DELETE "/vrouters/{vrouter}" Requires(P::ClusterWrite, Cluster), &[], "" => NO_CONTENT "" "vrouter.removed"
        c reply::no_content(service::vrouter::remove(&c.app, c.caller()?, &c.head, c.param("vrouter")).await?);
    /// Lists the gateways that a vrouter hosts.
    vrouterGatewayList: GET(Past) "/vrouters/{vrouter}/gateways" Requires(P::ClusterRead, Cluster), query::LIST_UNPAGED, "" => OK "GatewayList" ""
        c reply::ok(service::gateway::of_vrouter(&c.head, c.param("vrouter"), &c.query)?);
    /// Lists what removing a vrouter would affect.
    vrouterConsequenceList: GET(Past) "/vrouters/{vrouter}/consequences" Requires(P::ClusterRead, Cluster), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_vrouter(&c.head, c.read_time(), c.param("vrouter"))?);
};
