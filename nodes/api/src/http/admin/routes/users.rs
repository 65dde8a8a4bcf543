//! A tenant's users, identity providers, API keys and trusts.

use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Tenant;
use crate::http::admin::route::{Area, area, tenant_resource_path};
use crate::http::admin::{query, reply};
use crate::service;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "users"

    /// Lists a tenant's users.
    userList: GET(Past) "/tenants/{t}/users" Requires(P::UsersRead, Tenant), query::LIST_USERS, "" => OK "UserList" ""
        c reply::ok(service::user::list(&c.app, c.tenant()?.record.id, &c.list_query()).await?);
    /// Creates a user with a password.
    userCreate: POST "/tenants/{t}/users" Requires(P::UsersWrite, Tenant), &[], "UserCreateRequest" => CREATED "User" "user.created"
        c {
            let made = service::user::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "users", &made.body.id), made)
        };
    /// Returns a user.
    userGet: GET(Past) "/tenants/{t}/users/{user}" Requires(P::UsersRead, Tenant), &[], "" => OK "User" ""
        c reply::ok(service::user::get(&c.head, c.tenant()?.record.id, c.param("user"))?);
    /// Changes a user's role, or disables or enables the user.
    userUpdate: PATCH "/tenants/{t}/users/{user}" Requires(P::UsersWrite, Tenant), &[], "UserUpdateRequest" => OK "User" "user.role_changed"
        [replay: Replay::UserUpdate]
        c reply::ok(service::user::update(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user"), c.json()?).await?);
    /// Sets a user's password.
    userPasswordReset: POST "/tenants/{t}/users/{user}/password" Requires(P::UsersWrite, Tenant), &[], "PasswordResetRequest" => NO_CONTENT "" "user.password_changed"
        c reply::no_content(service::user::reset(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user"), c.json()?).await?);
    /// Links a user to an account at an identity provider.
    userLink: POST "/tenants/{t}/users/{user}/link" Requires(P::UsersWrite, Tenant), &[], "UserLinkRequest" => OK "User" "user.linked"
        c reply::ok(service::user::link(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user"), c.json()?).await?);
    /// Removes a user's second factor.
    userTotpReset: DELETE "/tenants/{t}/users/{user}/totp" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "totp.disabled"
        c reply::no_content(service::totp::reset(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    /// Ends all sessions of a user.
    userSessionsEnd: DELETE "/tenants/{t}/users/{user}/sessions" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "user.session_ended"
        c reply::no_content(service::user::end_sessions(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    /// Lists the access that offboarding missed or would miss.
    accessWarningList: GET(Live) "/tenants/{t}/access-warnings" Requires(P::UsersRead, Tenant), &[], "" => OK "AccessWarningList" ""
        c reply::ok(service::access_warning::list(&c.app, &c.head, c.tenant()?).await?);
    /// Deletes a user.
    userDelete: DELETE "/tenants/{t}/users/{user}" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "user.deleted"
        c reply::no_content(service::user::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    /// Lists what deleting a user would affect.
    userConsequenceList: GET(Live) "/tenants/{t}/users/{user}/consequences" Requires(P::UsersRead, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_user(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    /// Returns the roles that need a second factor.
    totpRequirementGet: GET(Past) "/tenants/{t}/totp" Requires(P::UsersRead, Tenant), &[], "" => OK "TotpRequirement" ""
        c reply::ok(service::totp::requirement(&c.head, c.tenant()?.record.id));
    /// Sets the roles that need a second factor.
    totpRequirementSet: PUT "/tenants/{t}/totp" Requires(P::UsersWrite, Tenant), &[], "TotpRequirement" => NO_CONTENT "" "totp.requirement_changed"
        c reply::no_content(service::totp::require(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    /// Lists a tenant's identity providers.
    providerList: GET(Past) "/tenants/{t}/providers" Requires(P::UsersRead, Tenant), query::LIST_UNPAGED, "" => OK "ProviderList" ""
        c reply::ok(service::provider::list(&c.head, c.tenant()?.record.id, &c.query)?);
    /// Adds an OpenID Connect provider.
    providerCreate: POST "/tenants/{t}/providers" Requires(P::UsersWrite, Tenant), &[], "ProviderRequest" => CREATED "Provider" "provider.created"
        c {
            let made = service::provider::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "providers", &made.body.id), made)
        };
    /// Returns an identity provider.
    providerGet: GET(Past) "/tenants/{t}/providers/{provider}" Requires(P::UsersRead, Tenant), &[], "" => OK "Provider" ""
        c reply::ok(service::provider::get(&c.head, c.tenant()?.record.id, c.param("provider"))?);
    /// Changes an identity provider.
    providerUpdate: PATCH "/tenants/{t}/providers/{provider}" Requires(P::UsersWrite, Tenant), &[], "ProviderRequest" => OK "Provider" "provider.updated"
        c reply::ok(service::provider::update(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("provider"), c.json()?).await?);
    /// Synchronises an identity provider's users with a directory export.
    providerSync: POST "/tenants/{t}/providers/{provider}/sync" Requires(P::Provision, Tenant), &[], "UserSyncRequest" => OK "UserSyncPlan" "user.created"
        [body_limit: BodyLimit::Large, accepts_rollback_timer: false, replay: Replay::UserSync]
        c reply::ok(service::provisioning::sync(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("provider"), c.json()?).await?);
    /// Deletes an identity provider.
    providerDelete: DELETE "/tenants/{t}/providers/{provider}" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "provider.deleted"
        c reply::no_content(service::provider::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("provider")).await?);
    /// Lists a tenant's API keys.
    apiKeyList: GET(Past) "/tenants/{t}/api-keys" Requires(P::UsersRead, Tenant), query::LIST_API_KEYS, "" => OK "ApiKeyList" ""
        c reply::ok(service::api_key::list(&c.app, c.tenant()?.record.id, &c.list_query()).await?);
    /// Creates an API key, and returns its secret once.
    apiKeyCreate: POST "/tenants/{t}/api-keys" Requires(P::UsersWrite, Tenant), &[], "ApiKeyCreateRequest" => CREATED "ApiKeyCreateResponse" "api_key.created"
        c {
            let made = service::api_key::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
            let id = made.body.api_key.as_ref().map(|key| key.id.clone()).unwrap_or_default();
            reply::created(tenant_resource_path(&c, "api-keys", &id), made)
        };
    /// Returns an API key without its secret.
    apiKeyGet: GET(Past) "/tenants/{t}/api-keys/{api_key}" Requires(P::UsersRead, Tenant), &[], "" => OK "ApiKey" ""
        c reply::ok(service::api_key::get(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, c.param("api_key"))?);
    /// Revokes an API key.
    apiKeyDelete: DELETE "/tenants/{t}/api-keys/{api_key}" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "api_key.deleted"
        c reply::no_content(service::api_key::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("api_key")).await?);
    /// Lists what revoking an API key would affect.
    apiKeyConsequenceList: GET(Live) "/tenants/{t}/api-keys/{api_key}/consequences" Requires(P::UsersRead, Tenant), &[], "" => OK "ConsequenceList" ""
        c reply::ok(service::consequence::of_api_key(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("api_key")).await?);
    /// Lists a tenant's trusts.
    trustList: GET(Past) "/tenants/{t}/trusts" Requires(P::UsersRead, Tenant), query::LIST_UNPAGED, "" => OK "TrustList" ""
        c reply::ok(service::trust::list(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, &c.query)?);
    /// Trusts the JWTs that an issuer gives to CI jobs.
    trustCreate: POST "/tenants/{t}/trusts" Requires(P::UsersWrite, Tenant), &[], "TrustCreateRequest" => CREATED "Trust" "api_key.created"
        c {
            let made = service::trust::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
            reply::created(tenant_resource_path(&c, "trusts", &made.body.id), made)
        };
    /// Returns a trust.
    trustGet: GET(Past) "/tenants/{t}/trusts/{trust}" Requires(P::UsersRead, Tenant), &[], "" => OK "Trust" ""
        c reply::ok(service::trust::get(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, c.param("trust"))?);
    /// Deletes a trust.
    trustDelete: DELETE "/tenants/{t}/trusts/{trust}" Requires(P::UsersWrite, Tenant), &[], "" => NO_CONTENT "" "api_key.deleted"
        c reply::no_content(service::trust::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("trust")).await?);
};
