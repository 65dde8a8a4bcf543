//! Logins, sessions and the exchange of a CI job's token.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::http::admin::route::Access::Public;
use crate::http::admin::route::{Area, area};
use crate::http::admin::{login, query, reply};
use crate::service;
use crate::service::Output;
use axum::response::Response;
use cvlan_proto::v1;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "auth"

    /// Starts a session with a name and a password.
    authLogin: POST "/auth/login" Public, &[], "LoginRequest" => OK "LoginResponse" ""
        c log_in(&c).await;
    /// Lists the identity providers at which a tenant's users can log in.
    authProviderList: GET(Live) "/auth/providers" Public, &[query::LOGIN_TENANT], "" => OK "LoginProviderList" ""
        c login::providers(&c);
    /// Redirects a browser to an identity provider.
    authStart: GET(Live) "/auth/start" Public, query::LOGIN_START, "" => REDIRECT "" ""
        c login::start(&c).await;
    /// Receives a browser that returns from an identity provider.
    authCallback: GET(Live) "/auth/callback/{tenant}/{provider}" Public, query::LOGIN_CALLBACK, "" => REDIRECT_OR_PAGE "" ""
        c login::callback(&c).await;
    /// Starts a session with the grant of a login at an identity provider.
    authRedeem: POST "/auth/redeem" Public, &[], "RedeemRequest" => OK "LoginResponse" ""
        c login::redeem(&c).await;
    /// Extends a session.
    authRefresh: POST "/auth/refresh" Public, &[], "RefreshRequest" => OK "LoginResponse" ""
        c refresh(&c);
    /// Ends a session.
    authLogout: POST "/auth/logout" Public, &[], "RefreshRequest" => NO_CONTENT "" "user.session_ended"
        c logout(&c).await;
    /// Exchanges a CI job's JWT for the credentials that a trust grants.
    authExchange: POST "/auth/exchange" Public, &[], "ExchangeRequest" => OK "ExchangeResponse" ""
        c reply::ok(service::trust::exchange(&c.app, c.json()?, |session| c.caller_of(session)).await?);
};

async fn log_in(c: &Call) -> Result<Response, Problem> {
    c.check_rate_limit(&c.app.quotas.rate.login)?;
    let response = service::totp::login(&c.app, c.json()?, c.source).await?;
    reply::ok(Output::read(&c.app.log.head(), response))
}

fn refresh(c: &Call) -> Result<Response, Problem> {
    let request: v1::RefreshRequest = c.json()?;
    let response = c.app.security.auth.refresh(&c.head.state, &request.refresh_token, now_ms())?;
    reply::ok(Output::read(&c.head, response))
}

async fn logout(c: &Call) -> Result<Response, Problem> {
    let request: v1::RefreshRequest = c.json()?;
    let session = c.app.security.auth.logout(&c.head.state, &request.refresh_token, now_ms())?;
    reply::no_content(service::user::logout(&c.app, &c.caller_of(session)).await?)
}
