//! Nodes, their registration tokens, groups and rollouts.

use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Tenant;
use crate::http::admin::route::{Area, area, tenant_resource_path};
use crate::http::admin::{columns, query, refusals, reply};
use crate::http::negotiation::apply_legacy_device_defaults;
use crate::service;
use cvlan_core::auth::access::Permission as P;
use cvlan_proto::v1;
use http::StatusCode;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "nodes"

    /// Lists a tenant's nodes.
    nodeList: GET(Past) "/tenants/{t}/nodes" Requires(P::NetworkRead, Tenant), query::LIST_NODES, "" => OK "NodeList" ""
        c reply::ok(service::node::list(&c.app, c.caller()?, c.tenant()?, &c.list_query()).await?);
    /// Adds a plain WireGuard device.
    nodeCreate: POST "/tenants/{t}/nodes" Requires(P::NetworkWrite, Tenant), &[], "NodeCreateRequest" => CREATED "Node" "node.created"
        c {
            let mut device = c.json()?;
            apply_legacy_device_defaults(&c.headers, [&mut device]);
            let made = service::node::create(&c.app, c.caller()?, c.tenant()?, device).await?;
            reply::created(tenant_resource_path(&c, "nodes", &made.body.id), made)
        };
    /// Changes, approves or deletes several nodes atomically.
    nodeBulkUpdate: PATCH "/tenants/{t}/nodes" Requires(P::NetworkWrite, Tenant), &[], "NodeBulkChangeRequest" => NO_CONTENT "" "node.updated"
        c reply::no_content(service::node::bulk_change(&c.app, c.caller()?, c.tenant()?, c.json()?).await?);
    /// Adds several plain WireGuard devices atomically.
    nodeBulkCreate: POST "/tenants/{t}/nodes:bulk" Requires(P::NetworkWrite, Tenant), &[], "NodeBulkRequest" => CREATED_OR_OK "NodeBulkResponse" "node.created"
        [body_limit: BodyLimit::Large, replay: Replay::CreatedNodes]
        c {
            let mut body: v1::NodeBulkRequest = c.json()?;
            apply_legacy_device_defaults(&c.headers, &mut body.items);
            let status = if body.dry_run { StatusCode::OK } else { StatusCode::CREATED };
            reply::json(status, service::node::bulk(&c.app, c.caller()?, c.tenant()?, body).await?)
        };
    /// Returns all nodes of a tenant, with one array for each field.
    nodeColumnsGet: GET(Past) "/tenants/{t}/nodes:columns" Requires(P::NetworkRead, Tenant), &[], "" => OK "NodeColumns" ""
        c columns::handle_node_columns(&c).await;
    /// Lists what deleting or disabling nodes would affect.
    nodeConsequenceList: POST "/tenants/{t}/nodes:consequences" Requires(P::NetworkRead, Tenant), &[], "NodeConsequencesRequest" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_nodes(&c.app, &c.head, c.tenant()?, c.json()?).await?);
    /// Returns a node.
    nodeGet: GET(Past) "/tenants/{t}/nodes/{node}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Node" ""
        c reply::ok(service::node::get(&c.app, &c.head, c.read_time(), c.tenant()?, c.param("node"))?);
    /// Changes a node.
    nodeUpdate: PATCH "/tenants/{t}/nodes/{node}" Requires(P::NetworkWrite, Tenant), &[], "NodeUpdateRequest" => OK "Node" "node.updated"
        c reply::ok(service::node::update(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    /// Approves a node that awaits approval.
    nodeApprove: POST "/tenants/{t}/nodes/{node}/approve" Requires(P::NetworkWrite, Tenant), &[], "" => OK "Node" "node.approved"
        c reply::ok(service::node::approve(&c.app, c.caller()?, c.tenant()?, c.param("node")).await?);
    /// Replaces a node's tags.
    nodeTagsSet: PUT "/tenants/{t}/nodes/{node}/tags" Requires(P::NetworkWrite, Tenant), &[], "NodeTagsRequest" => OK "Node" "node.tags_changed"
        c reply::ok(service::node::tags(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    /// Replaces a device's endpoints.
    nodeEndpointsSet: PUT "/tenants/{t}/nodes/{node}/endpoints" Requires(P::NetworkWrite, Tenant), &[], "NodeEndpointsRequest" => OK "Node" "node.endpoints_changed"
        c reply::ok(service::node::endpoints(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    /// Renders a device's WireGuard file without its private key.
    nodeConfigGet: GET(Past) "/tenants/{t}/nodes/{node}/config" Requires(P::NetworkRead, Tenant), query::DEVICE_FILE, "" => OK "DeviceFile" ""
        c reply::ok(service::device_config::render(&c.head, c.tenant()?, c.param("node"), &c.query)?);
    /// Records that a device has received a new WireGuard file.
    nodeConfigIssue: PUT "/tenants/{t}/nodes/{node}/config" Requires(P::NetworkWrite, Tenant), &[], "NodeConfigRequest" => OK "Node" "node.config_issued"
        c reply::ok(service::device_config::issue(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    /// Lists the groups of a node.
    nodeGroupList: GET(Past) "/tenants/{t}/nodes/{node}/groups" Requires(P::NetworkRead, Tenant), &[], "" => OK "GroupList" ""
        c reply::ok(service::group::of_node(&c.head, c.tenant()?, c.param("node"))?);
    /// Deletes a node.
    nodeDelete: DELETE "/tenants/{t}/nodes/{node}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "node.deleted"
        c reply::no_content(service::node::delete(&c.app, c.caller()?, c.tenant()?, c.param("node")).await?);
    /// Lists a tenant's registration tokens.
    tokenList: GET(Past) "/tenants/{t}/tokens" Requires(P::NetworkRead, Tenant), query::LIST_TOKENS, "" => OK "TokenList" ""
        c reply::ok(service::token::list(&c.app, c.tenant()?, &c.list_query()).await?);
    /// Creates a registration token, and returns its secret once.
    tokenCreate: POST "/tenants/{t}/tokens" Requires(P::NetworkWrite, Tenant), &[], "TokenCreateRequest" => CREATED "TokenCreateResponse" "token.created"
        c {
            let made = service::token::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            let id = made.body.token.as_ref().map(|t| t.id.clone()).unwrap_or_default();
            reply::created(tenant_resource_path(&c, "tokens", &id), made)
        };
    /// Returns a registration token without its secret.
    tokenGet: GET(Past) "/tenants/{t}/tokens/{token}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Token" ""
        c reply::ok(service::token::get(&c.app, &c.head, c.read_time(), c.tenant()?, c.param("token")).await?);
    /// Deletes a registration token.
    tokenDelete: DELETE "/tenants/{t}/tokens/{token}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "token.deleted"
        c reply::no_content(service::token::delete(&c.app, c.caller()?, c.tenant()?, c.param("token")).await?);
    /// Lists the newest refused registrations.
    refusalList: GET(Live) "/tenants/{t}/refusals" Requires(P::NetworkRead, Tenant), &[query::LIMIT], "" => OK "RefusalList" ""
        c reply::ok(refusals::list(&c).await?);
    /// Lists a tenant's groups.
    groupList: GET(Past) "/tenants/{t}/groups" Requires(P::NetworkRead, Tenant), query::LIST, "" => OK "GroupList" ""
        c reply::ok(service::group::list(&c.app, c.tenant()?, &c.list_query()).await?);
    /// Creates a group.
    groupCreate: POST "/tenants/{t}/groups" Requires(P::NetworkWrite, Tenant), &[], "GroupCreateRequest" => CREATED "Group" "group.created"
        c {
            let made = service::group::create(&c.app, c.caller()?, &c.head, c.tenant()?, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "groups", &made.body.id), made)
        };
    /// Returns a group.
    groupGet: GET(Past) "/tenants/{t}/groups/{group}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Group" ""
        c reply::ok(service::group::get(&c.head, c.tenant()?, c.param("group"))?);
    /// Changes a group or its members.
    groupUpdate: PATCH "/tenants/{t}/groups/{group}" Requires(P::NetworkWrite, Tenant), &[], "GroupUpdateRequest" => OK "Group" "group.updated"
        c reply::ok(service::group::update(&c.app, c.caller()?, &c.head, c.tenant()?, c.param("group"), c.json()?).await?);
    /// Deletes a group.
    groupDelete: DELETE "/tenants/{t}/groups/{group}" Requires(P::NetworkWrite, Tenant), &[], "" => NO_CONTENT "" "group.deleted"
        c reply::no_content(service::group::delete(&c.app, c.caller()?, c.tenant()?, c.param("group")).await?);
    /// Lists the nodes and users of a group.
    groupMemberList: GET(Past) "/tenants/{t}/groups/{group}/members" Requires(P::NetworkRead, Tenant), &[], "" => OK "GroupMemberList" ""
        c reply::ok(service::group::members(c.caller()?, &c.head, c.tenant()?, c.param("group"))?);
    /// Lists what deleting a group would affect.
    groupConsequenceList: GET(Past) "/tenants/{t}/groups/{group}/consequences" Requires(P::NetworkRead, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_group(&c.head, c.read_time(), c.tenant()?, c.param("group"))?);
    /// Lists a tenant's rollouts.
    rolloutList: GET(Past) "/tenants/{t}/rollouts" Requires(P::NetworkRead, Tenant), query::LIST_UNPAGED, "" => OK "RolloutList" ""
        c reply::ok(service::rollout::list(&c.head, c.tenant()?, &c.query)?);
    /// Starts updating machines in steps.
    rolloutCreate: POST "/tenants/{t}/rollouts" Requires(P::NetworkWrite, Tenant), &[], "RolloutCreateRequest" => CREATED "Rollout" "rollout.created"
        c {
            let made = service::rollout::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "rollouts", &made.body.id), made)
        };
    /// Returns a rollout and its progress.
    rolloutGet: GET(Past) "/tenants/{t}/rollouts/{rollout}" Requires(P::NetworkRead, Tenant), &[], "" => OK "Rollout" ""
        c reply::ok(service::rollout::get(&c.head, c.tenant()?, c.param("rollout"))?);
    /// Stops a rollout.
    rolloutCancel: POST "/tenants/{t}/rollouts/{rollout}/cancel" Requires(P::NetworkWrite, Tenant), &[], "" => OK "Rollout" "rollout.finished"
        c reply::ok(service::rollout::cancel(&c.app, c.caller()?, c.tenant()?, c.param("rollout")).await?);
};
