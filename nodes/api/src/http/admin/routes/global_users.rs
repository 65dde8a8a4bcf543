//! Users, identity providers and API keys that belong to no tenant.

use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Cluster;
use crate::http::admin::route::{Area, area};
use crate::http::admin::{query, reply};
use crate::http::headers::BASE;
use crate::service;
use cvlan_core::auth::access::Permission as P;
use cvlan_core::id::TenantId;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "global_users"

    /// Lists the global users.
    globalUserList: GET(Past) "/users" Requires(P::UsersRead, Cluster), query::LIST, "" => OK "UserList" ""
        c reply::ok(service::user::list(&c.app, TenantId::default(), &c.list_query()).await?);
    /// Creates a global user with a password.
    globalUserCreate: POST "/users" Requires(P::UsersWrite, Cluster), &[], "UserCreateRequest" => CREATED "User" "user.created"
        c {
            let made = service::user::create(&c.app, c.caller()?, TenantId::default(), c.json()?).await?;
            reply::created(format!("{BASE}/users/{}", made.body.id), made)
        };
    /// Returns a global user.
    globalUserGet: GET(Past) "/users/{user}" Requires(P::UsersRead, Cluster), &[], "" => OK "User" ""
        c reply::ok(service::user::get(&c.head, TenantId::default(), c.param("user"))?);
    /// Changes a global user's role, or disables or enables the user.
    globalUserUpdate: PATCH "/users/{user}" Requires(P::UsersWrite, Cluster), &[], "UserUpdateRequest" => OK "User" "user.role_changed"
        [replay: Replay::UserUpdate]
        c reply::ok(service::user::update(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user"), c.json()?).await?);
    /// Sets a global user's password.
    globalUserPasswordReset: POST "/users/{user}/password" Requires(P::UsersWrite, Cluster), &[], "PasswordResetRequest" => NO_CONTENT "" "user.password_changed"
        c reply::no_content(service::user::reset(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user"), c.json()?).await?);
    /// Links a global user to an account at an identity provider.
    globalUserLink: POST "/users/{user}/link" Requires(P::UsersWrite, Cluster), &[], "UserLinkRequest" => OK "User" "user.linked"
        c reply::ok(service::user::link(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user"), c.json()?).await?);
    /// Removes a global user's second factor.
    globalUserTotpReset: DELETE "/users/{user}/totp" Requires(P::UsersWrite, Cluster), &[], "" => NO_CONTENT "" "totp.disabled"
        c reply::no_content(service::totp::reset(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user")).await?);
    /// Deletes a global user.
    globalUserDelete: DELETE "/users/{user}" Requires(P::UsersWrite, Cluster), &[], "" => NO_CONTENT "" "user.deleted"
        c reply::no_content(service::user::delete(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user")).await?);
    /// Lists what deleting a global user would affect.
    globalUserConsequenceList: GET(Live) "/users/{user}/consequences" Requires(P::UsersRead, Cluster), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_user(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user")).await?);
    /// Returns the global roles that need a second factor.
    globalTotpRequirementGet: GET(Past) "/totp" Requires(P::UsersRead, Cluster), &[], "" => OK "TotpRequirement" ""
        c reply::ok(service::totp::requirement(&c.head, TenantId::default()));
    /// Sets the global roles that need a second factor.
    globalTotpRequirementSet: PUT "/totp" Requires(P::UsersWrite, Cluster), &[], "TotpRequirement" => NO_CONTENT "" "totp.requirement_changed"
        c reply::no_content(service::totp::require(&c.app, c.caller()?, TenantId::default(), c.json()?).await?);
    /// Lists the identity providers of global users.
    globalProviderList: GET(Past) "/providers" Requires(P::UsersRead, Cluster), query::LIST_UNPAGED, "" => OK "ProviderList" ""
        c reply::ok(service::provider::list(&c.head, TenantId::default(), &c.query)?);
    /// Adds an OpenID Connect provider for global users.
    globalProviderCreate: POST "/providers" Requires(P::UsersWrite, Cluster), &[], "ProviderRequest" => CREATED "Provider" "provider.created"
        c {
            let made = service::provider::create(&c.app, c.caller()?, TenantId::default(), c.json()?).await?;
            reply::created(format!("{BASE}/providers/{}", made.body.id), made)
        };
    /// Returns a global identity provider.
    globalProviderGet: GET(Past) "/providers/{provider}" Requires(P::UsersRead, Cluster), &[], "" => OK "Provider" ""
        c reply::ok(service::provider::get(&c.head, TenantId::default(), c.param("provider"))?);
    /// Changes a global identity provider.
    globalProviderUpdate: PATCH "/providers/{provider}" Requires(P::UsersWrite, Cluster), &[], "ProviderRequest" => OK "Provider" "provider.updated"
        c reply::ok(service::provider::update(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("provider"), c.json()?).await?);
    /// Synchronises a global identity provider's users with a directory export.
    globalProviderSync: POST "/providers/{provider}/sync" Requires(P::Provision, Cluster), &[], "UserSyncRequest" => OK "UserSyncPlan" "user.created"
        [body_limit: BodyLimit::Large, replay: Replay::UserSync]
        c reply::ok(service::provisioning::sync(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("provider"), c.json()?).await?);
    /// Deletes a global identity provider.
    globalProviderDelete: DELETE "/providers/{provider}" Requires(P::UsersWrite, Cluster), &[], "" => NO_CONTENT "" "provider.deleted"
        c reply::no_content(service::provider::delete(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("provider")).await?);
    /// Lists the global API keys.
    globalApiKeyList: GET(Past) "/api-keys" Requires(P::UsersRead, Cluster), query::LIST_API_KEYS, "" => OK "ApiKeyList" ""
        c reply::ok(service::api_key::list(&c.app, TenantId::default(), &c.list_query()).await?);
    /// Creates a global API key, and returns its secret once.
    globalApiKeyCreate: POST "/api-keys" Requires(P::UsersWrite, Cluster), &[], "ApiKeyCreateRequest" => CREATED "ApiKeyCreateResponse" "api_key.created"
        c {
            let made = service::api_key::create(&c.app, c.caller()?, TenantId::default(), c.json()?).await?;
            let id = made.body.api_key.as_ref().map(|key| key.id.clone()).unwrap_or_default();
            reply::created(format!("{BASE}/api-keys/{id}"), made)
        };
    /// Returns a global API key without its secret.
    globalApiKeyGet: GET(Past) "/api-keys/{api_key}" Requires(P::UsersRead, Cluster), &[], "" => OK "ApiKey" ""
        c reply::ok(service::api_key::get(&c.app, &c.head, c.read_time(), TenantId::default(), c.param("api_key"))?);
    /// Revokes a global API key.
    globalApiKeyDelete: DELETE "/api-keys/{api_key}" Requires(P::UsersWrite, Cluster), &[], "" => NO_CONTENT "" "api_key.deleted"
        c reply::no_content(service::api_key::delete(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("api_key")).await?);
    /// Lists what revoking a global API key would affect.
    globalApiKeyConsequenceList: GET(Live) "/api-keys/{api_key}/consequences" Requires(P::UsersRead, Cluster), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_api_key(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("api_key")).await?);
};
