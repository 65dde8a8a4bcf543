//! The caller's own account, second factor and nodes.

use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::http::admin::route::Access::{Requires, Session};
use crate::http::admin::route::PermissionScope::Own;
use crate::http::admin::route::{Area, area};
use crate::http::admin::{query, reply};
use crate::http::headers::BASE;
use crate::service;
use axum::response::Response;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "account"

    /// Returns the caller.
    accountGet: GET(Live) "/me" Session, &[], "" => OK "User" ""
        c reply::ok(service::user::me(&c.head, c.caller()?));
    /// Changes the caller's password.
    accountPasswordChange: POST "/me/password" Session, &[], "PasswordChangeRequest" => NO_CONTENT "" "user.password_changed"
        c password(&c).await;
    /// Returns the state of the caller's second factor.
    accountTotpGet: GET(Live) "/me/totp" Session, &[], "" => OK "TotpStatus" ""
        c reply::ok(service::totp::status(&c.head, c.caller()?)?);
    /// Generates a TOTP secret, and stores nothing.
    accountTotpSecretCreate: POST "/me/totp/secret" Session, &[], "" => OK "TotpSecret" ""
        c reply::ok(service::totp::new_secret(&c.app, &c.head, c.caller()?)?);
    /// Enables the caller's second factor.
    accountTotpEnable: POST "/me/totp" Session, &[], "TotpEnableRequest" => OK "TotpEnableResponse" "totp.enabled"
        [replay: Replay::TotpEnabled]
        c {
            c.check_rate_limit(&c.app.quotas.rate.login)?;
            reply::ok(service::totp::enable(&c.app, c.caller()?, c.json()?).await?)
        };
    /// Disables the caller's second factor.
    accountTotpDisable: POST "/me/totp/disable" Session, &[], "TotpDisableRequest" => NO_CONTENT "" "totp.disabled"
        c {
            c.check_rate_limit(&c.app.quotas.rate.login)?;
            reply::no_content(service::totp::disable(&c.app, c.caller()?, c.json()?).await?)
        };
    /// Lists the CVLANs to which the caller can add nodes.
    ownCvlanList: GET(Live) "/me/cvlans" Requires(P::OwnNodes, Own), &[], "" => OK "OwnCvlanList" ""
        c reply::ok(c.self_service()?.cvlans());
    /// Creates a registration token for a machine of the caller.
    ownJoin: POST "/me/join" Requires(P::OwnNodes, Own), &[], "OwnJoinRequest" => OK "OwnJoinResponse" "token.created"
        [replay: Replay::OwnJoin]
        c reply::ok(c.self_service()?.join(c.caller()?, c.json()?).await?);
    /// Describes the Tailscale app that started a login.
    ownAppLoginGet: GET(Live) "/me/app-logins/{ticket}" Requires(P::OwnNodes, Own), &[], "" => OK "OwnAppLogin" ""
        c reply::ok(c.self_service()?.app_login(c.caller()?, c.param("ticket")).await?);
    /// Connects a Tailscale app as a node of the caller.
    ownAppLoginConfirm: POST "/me/app-logins/{ticket}" Requires(P::OwnNodes, Own), &[], "OwnAppLoginRequest" => OK "OwnNode" "node.created" [replay: Replay::OwnNode]
        c reply::ok(c.self_service()?.confirm_app_login(c.caller()?, c.param("ticket"), c.json()?).await?);
    /// Lists the caller's nodes.
    ownNodeList: GET(Live) "/me/nodes" Requires(P::OwnNodes, Own), &[], "" => OK "OwnNodeList" ""
        c reply::ok(c.self_service()?.list());
    /// Adds a device that belongs to the caller.
    ownNodeCreate: POST "/me/nodes" Requires(P::OwnNodes, Own), query::OWN_DEVICE, "OwnDeviceRequest" => CREATED "OwnDeviceResponse" "node.created"
        [replay: Replay::OwnDevice]
        c {
            let no_dns = c.query.flag("noDns")?;
            let made = c.self_service()?.add_device(c.caller()?, c.json()?, no_dns).await?;
            let id = made.body.node.as_ref().map(|node| node.id.clone()).unwrap_or_default();
            reply::created(format!("{BASE}/me/nodes/{id}"), made)
        };
    /// Returns a node of the caller.
    ownNodeGet: GET(Live) "/me/nodes/{node}" Requires(P::OwnNodes, Own), &[], "" => OK "OwnNode" ""
        c reply::ok(c.self_service()?.get(c.param("node"))?);
    /// Changes a node of the caller.
    ownNodeUpdate: PATCH "/me/nodes/{node}" Requires(P::OwnNodes, Own), &[], "OwnNodeUpdateRequest" => OK "OwnNode" "node.updated"
        [replay: Replay::OwnNode]
        c reply::ok(c.self_service()?.update(c.caller()?, c.param("node"), c.json()?).await?);
    /// Extends the key expiry of a node of the caller.
    ownNodeRenew: POST "/me/nodes/{node}/renew" Requires(P::OwnNodes, Own), &[], "OwnNodeRenewRequest" => OK "OwnNode" "node.key_renewed"
        [replay: Replay::OwnNode]
        c reply::ok(c.self_service()?.renew(c.caller()?, c.param("node"), c.json()?).await?);
    /// Gives a device of the caller a new key and a current WireGuard file.
    ownNodeConfigReplace: PUT "/me/nodes/{node}/config" Requires(P::OwnNodes, Own), &[], "OwnConfigRequest" => OK "OwnDeviceResponse" "node.config_issued"
        [replay: Replay::OwnConfig]
        c reply::ok(c.self_service()?.replace_config(c.caller()?, c.param("node"), c.json()?).await?);
    /// Deletes a node of the caller.
    ownNodeDelete: DELETE "/me/nodes/{node}" Requires(P::OwnNodes, Own), query::OWN_DELETE, "" => NO_CONTENT "" "node.deleted"
        c reply::no_content(c.self_service()?.delete(c.caller()?, c.param("node"), c.query.flag("lost")?).await?);
};

async fn password(c: &Call) -> Result<Response, Problem> {
    c.check_rate_limit(&c.app.quotas.rate.login)?;
    reply::no_content(service::user::password(&c.app, c.caller()?, c.json()?).await?)
}
