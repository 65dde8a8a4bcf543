//! The routes of a login at an identity provider: cookies, redirects, and the pages that a browser sees.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::resources::oidc::callback::Callback;
use crate::service::resources::oidc::grant;
use crate::service::resources::oidc::start::{self, LOGIN_LIFETIME_S, ReturnTo, StartRequest};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cvlan_core::Meta;
use cvlan_core::provider::Provider;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::BASE;
use cvlan_runtime::service::observations::logins::{self, LoginAttempt, LoginMethod};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use sha2::{Digest as _, Sha256};
use url::Url;

/// Each login has its own cookie, so that several tabs can log in at once. Its name ends with the login's `state`.
const COOKIE_PREFIX: &str = "__Host-cvlan-login-";
/// Maximum number of logins in progress in one browser. Another one replaces the oldest.
const COOKIES_MAX: usize = 4;
/// Marks a request that was already redirected. Otherwise a proxy that rewrites `Host` would cause a loop.
const REDIRECTED: &str = "redirected";

const STYLE: &str = ":root{color-scheme:light dark}\
    body{font:16px/1.5 system-ui,sans-serif;max-width:40rem;margin:4rem auto;padding:0 1rem}\
    pre{white-space:pre-wrap;word-break:break-all;user-select:all;border:1px solid;padding:1rem}";

pub(super) async fn providers(
    Call { cx, .. }: Call<op::AuthProviderList>,
) -> Reply<v1::LoginProviderList> {
    let login_tenant = cx.app.site.login_tenant.as_deref();
    Ok(cx.read(start::list_providers(&cx.head.state, &cx.query, login_tenant)))
}

pub(super) async fn start(Call { cx, .. }: Call<op::AuthStart>) -> Result<Response, Problem> {
    let request = StartRequest::parse(&cx.query)?;
    let provider = start::select_provider(&cx.head.state, &cx.query)?;
    // The cookie must be set on the host to which the provider returns the browser.
    if cx.query.get(REDIRECTED).is_none() && !is_on_origin(&cx.headers, &provider.web_url) {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&cx.query.0)
            .append_key_only(REDIRECTED)
            .finish();
        return redirect(format!("{}{BASE}/auth/start?{query}", provider.web_url));
    }
    let authorization = start::authorize(&cx.app, &provider, request).await;
    let authorization = authorization.inspect_err(|e| log_failed_start(&cx, &provider, e))?;
    let mut response = redirect(authorization.url)?;
    // Browsers send older cookies first.
    for (state, _) in
        login_cookies(&cx.headers).iter().rev().skip(COOKIES_MAX - 1).take(COOKIES_MAX)
    {
        set_cookie(&mut response, state, "")?;
    }
    set_cookie(&mut response, &authorization.state, &authorization.cookie)?;
    Ok(response)
}

pub(super) async fn callback(
    Call { cx, path, .. }: Call<op::AuthCallback>,
) -> Result<Response, Problem> {
    let mut attempt = LoginAttempt::new(LoginMethod::Sso, cx.source);
    let result = return_grant(&cx, &path, &mut attempt).await;
    // The login succeeds only when its grant is redeemed.
    if let Err(problem) = &result {
        record(&cx, attempt, Some(problem)).await;
    }
    result
}

async fn return_grant(
    cx: &CallContext,
    path: &op::AuthCallback,
    attempt: &mut LoginAttempt,
) -> Result<Response, Problem> {
    let mut cookies = login_cookies(&cx.headers).into_iter();
    let (state, cookie) =
        cookies.find(|(state, _)| cx.query.get("state") == Some(*state)).unwrap_or_default();
    let callback = Callback::open(&cx.app, &cx.head.state, &cx.query, cookie)?;
    let path = format!("{BASE}/auth/callback/{}/{}", path.tenant, path.provider);
    let grant = callback.finish(&cx.app, &cx.head.state, &path, &cx.query, attempt).await?;
    let ca = cx.app.security.ca.now().fingerprint();
    let mut response = match callback.return_to() {
        ReturnTo::Ui => redirect(format!("{}/#/login?grant={grant}", callback.provider.web_url))?,
        ReturnTo::Loopback { port, state } => {
            redirect(format!("http://127.0.0.1:{port}/?grant={grant}&state={state}&ca={ca}"))?
        }
        ReturnTo::Paste => paste_page(&format!("{grant}.{ca}"))?,
    };
    set_cookie(&mut response, state, "")?;
    Ok(response)
}

pub(super) async fn redeem(
    Call { cx, body, .. }: Call<op::AuthRedeem>,
) -> Reply<v1::LoginResponse> {
    let (request_id, source) = (cx.request_id.clone(), cx.source.to_string());
    let meta = Meta { request_id, source, ..Meta::default() };
    let mut attempt = LoginAttempt::new(LoginMethod::Sso, cx.source);
    let result = grant::redeem(&cx.app, meta, body, &mut attempt).await;
    record(&cx, attempt, result.as_ref().err()).await;
    result
}

/// An administrator needs a refusal's detail to correct the provider's settings.
async fn record(cx: &CallContext, mut attempt: LoginAttempt, refusal: Option<&Problem>) {
    attempt.detail = refusal.map(|problem| problem.detail.to_string()).unwrap_or_default();
    logins::record(&cx.app, &attempt, refusal).await;
}

fn log_failed_start(cx: &CallContext, provider: &Provider, problem: &Problem) {
    tracing::warn!(
        source = %cx.source,
        tenant = provider.tenant.text(),
        provider = &*provider.name,
        code = problem.code,
        cause = ?problem.detail,
        "a login at an identity provider failed to start; if the cause persists, check the \
         provider's settings"
    );
}

fn is_on_origin(headers: &HeaderMap, origin: &str) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let origin_of = |url: &str| Url::parse(url).ok().map(|url| url.origin());
    origin_of(&format!("https://{host}")) == origin_of(origin)
}

/// Returns the `state` and the cookie of each login in progress.
fn login_cookies(headers: &HeaderMap) -> Vec<(&str, &str)> {
    // Another application's cookie on this host may contain any text.
    let lines = headers.get_all(header::COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| std::str::from_utf8(pair).ok());
    pairs.filter_map(|pair| pair.trim().strip_prefix(COOKIE_PREFIX)?.split_once('=')).collect()
}

/// An empty value deletes the cookie. `SameSite=Strict` would withhold it when the provider returns the browser.
fn set_cookie(response: &mut Response, state: &str, value: &str) -> Result<(), Problem> {
    let max_age = if value.is_empty() { 0 } else { LOGIN_LIFETIME_S };
    let cookie = format!(
        "{COOKIE_PREFIX}{state}={value}; Max-Age={max_age}; Path=/; Secure; HttpOnly; SameSite=Lax"
    );
    let cookie = HeaderValue::try_from(cookie).map_err(Problem::internal)?;
    response.headers_mut().append(header::SET_COOKIE, cookie);
    Ok(())
}

fn redirect(url: String) -> Result<Response, Problem> {
    let location = HeaderValue::try_from(url).map_err(Problem::internal)?;
    let no_referrer = HeaderValue::from_static("no-referrer");
    let headers = [(header::LOCATION, location), (header::REFERRER_POLICY, no_referrer)];
    Ok((StatusCode::SEE_OTHER, headers).into_response())
}

fn paste_page(code: &str) -> Result<Response, Problem> {
    let body = format!(
        "<p><strong>Never send this code to anybody, not even to an administrator.</strong> \
         It lets the terminal that started this login act as you. \
         If you did not run <code>cvlanctl login</code> yourself, close this tab.</p>\
         <p>Paste the code into that terminal:</p><pre>{}</pre>",
        escape(code)
    );
    page(StatusCode::OK, "Your login code", &body)
}

/// Renders an error as a page if the client is a browser.
pub(super) fn error_page(headers: &HeaderMap, problem: Problem) -> Result<Response, Problem> {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if !accept.is_some_and(|accept| accept.contains("text/html")) {
        return Err(problem);
    }
    let body = format!(
        "<p>{}</p><p>Error code: <code>{}</code></p>\
         <p>Users with a password can still <a href=\"/\">log in</a>.</p>",
        escape(&problem.detail),
        problem.code
    );
    page(problem.status, "Login failed", &body)
}

/// `body` is HTML.
fn page(status: StatusCode, title: &'static str, body: &str) -> Result<Response, Problem> {
    let html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>{title} · CVLAN</title>\
         <style>{STYLE}</style><main><h1>{title}</h1>{body}</main></html>"
    );
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{}'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'",
        STANDARD.encode(Sha256::digest(STYLE))
    );
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8")),
        (
            header::CONTENT_SECURITY_POLICY,
            HeaderValue::try_from(policy).map_err(Problem::internal)?,
        ),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    ];
    Ok((status, headers, html).into_response())
}

/// Escapes the text of an element.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
