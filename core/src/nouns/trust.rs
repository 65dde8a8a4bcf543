//! Trusts: API keys whose holder authenticates with a JWT of another issuer instead of a secret.
//! Roles, the audit log and revocation therefore treat a trust like any other key.

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::cvlan::cvlan_unknown;
use crate::event::timestamp;
use crate::id::{CvlanId, TenantId};
use crate::meta::Meta;
use crate::name::{tags_check, text_check};
use crate::provider::request::{CA_CERTIFICATE_MAX, split_url};
use crate::rejection::{Rejection, check_limit};
use crate::state::api_key::ApiKey;
use crate::state::{Role, State};
use cvlan_proto::v1::{self, TrustCreateRequest, TrustTerms};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of trusts per tenant.
pub const TRUSTS_MAX: usize = 100;
/// Maximum number of claims that one trust compares.
pub const CLAIMS_MAX: usize = 16;
/// Maximum length of an uploaded JWK Set in bytes.
pub const JWKS_MAX: usize = 16 * 1024;
/// The expiry of every trust: 9999-01-01T00:00:00Z. The last day of that year cannot be written as JSON.
pub const NEVER_MS: u64 = 253_370_764_800_000;
/// Claims that any customer of an issuer can obtain, so they identify no workload.
const UNSPECIFIC_CLAIMS: [&str; 5] = ["iss", "aud", "exp", "iat", "nbf"];
/// Issuers that all their customers share, each with the claims that name a customer.
const SHARED_ISSUERS: [(&str, &[&str]); 2] = [
    (
        "https://token.actions.githubusercontent.com",
        // Any repository can call the public workflow that `job_workflow_ref` names.
        &[
            "repository_id",
            "repository_owner_id",
            "enterprise_id",
            "repository",
            "repository_owner",
            "enterprise",
            "workflow_ref",
        ],
    ),
    (
        "https://gitlab.com",
        &[
            "project_id",
            "namespace_id",
            "job_project_id",
            "job_namespace_id",
            "project_path",
            "namespace_path",
            "job_project_path",
            "job_namespace_path",
            // It has the project's path, and is null if the pipeline is defined in another project.
            "ci_config_ref_uri",
        ],
    ),
];

/// Rejects a trust for a shared issuer that names none of its customers.
pub fn check_customer_claim(
    issuer: &str,
    claims: &BTreeMap<String, String>,
) -> Result<(), Rejection> {
    let issuer = issuer.trim_end_matches('/');
    let shared = SHARED_ISSUERS.iter().find(|(shared, _)| shared.eq_ignore_ascii_case(issuer));
    let Some((_, specific)) = shared else { return Ok(()) };

    // A subject is a list of KEY:VALUE, and each customer chooses the keys. GitHub's default begins with `repo`.
    let subject_keys = claims.get("sub").into_iter().flat_map(|it| it.split(':').step_by(2));
    let subject_keys = subject_keys.map(|key| if key == "repo" { "repository" } else { key });
    if claims.keys().map(String::as_str).chain(subject_keys).any(|key| specific.contains(&key)) {
        return Ok(());
    }
    Err(trust_invalid(format!(
        "{issuer} issues tokens to all its customers, so this trust would accept other \
         customers' jobs; create the trust with one of the claims {}",
        specific.join(", ")
    )))
}

pub fn trust_invalid(detail: impl Into<String>) -> Rejection {
    Rejection::invalid("trust_invalid", detail)
}

pub fn trust_unknown() -> Rejection {
    Rejection::not_found(
        "trust_not_found",
        "trust not found; `cvlanctl trust list` shows the trusts",
    )
}

/// The `aud` of tokens for a tenant. The cluster's challenge key identifies it, and survives every
/// key rotation.
pub fn audience(state: &State, tenant: TenantId) -> String {
    let [a, b, c, d, e, f, g, h, ..] = state.system.challenge_public_key;
    format!("cvlan://{:016x}/{tenant}", u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

/// Converts a key to the API form of a trust; `None` if it has a secret.
pub fn trust_to_proto(state: &State, key: &ApiKey) -> Option<v1::Trust> {
    let terms = key.trust.as_deref()?;
    let tenant = state.tenants.get(&key.tenant);
    let cvlan = tenant.and_then(|tenant| tenant.cvlans.get(&CvlanId::of(&terms.cvlan_id)));
    Some(v1::Trust {
        id: key.id.text(),
        tenant_id: key.tenant.text(),
        name: key.name.to_string(),
        issuer: terms.issuer.clone(),
        audience: audience(state, key.tenant),
        claims: terms.claims.clone(),
        role: if terms.cvlan_id.is_empty() { key.role.as_str() } else { "" }.to_owned(),
        cvlan: cvlan.map_or_else(|| terms.cvlan_id.clone(), |it| it.record.name.to_string()),
        tags: terms.tags.clone(),
        has_jwks: !terms.jwks.is_empty(),
        allows_private_addresses: terms.allows_private_addresses,
        created_at: Some(timestamp(key.created_ms)),
        last_used_at: None,
        created_by: None,
        revision: key.revision.0,
        ephemeral: terms.ephemeral,
        scopes: key.scopes.to_proto(),
    })
}

/// Validates a request. Returns the key's role and the terms to store.
pub(crate) fn decide_terms<'r>(
    state: &State,
    meta: &Meta,
    tenant: TenantId,
    request: &'r TrustCreateRequest,
) -> Result<(&'r str, TrustTerms), Rejection> {
    let tenant_state = state.tenants.get(&tenant).ok_or_else(tenant_unknown)?;
    if request.allows_private_addresses {
        // Otherwise a tenant could probe the controllers' network.
        permit(state, &meta.actor, Permission::ClusterWrite, TenantId::default())?;
    }
    check_issuer(request)?;
    check_claims(request)?;
    check_customer_claim(&request.issuer, &request.claims)?;
    tags_check(&request.tags)?;
    let (role, cvlan_id) = match (request.role.as_str(), request.cvlan.as_str()) {
        ("", "") => return Err(trust_invalid("a trust needs a role, or a CVLAN to join")),
        ("", _) if request.scopes.is_some() => {
            return Err(trust_invalid(
                "only a trust with a role has scopes; specify a role instead of a CVLAN, or omit \
                 the scopes",
            ));
        }
        (_, "") if request.ephemeral() => {
            return Err(trust_invalid(
                "only a trust that joins a CVLAN can be ephemeral; specify a CVLAN instead of a \
                 role, or omit `ephemeral`",
            ));
        }
        (role, "") if request.tags.is_empty() => (role, String::new()),
        // The role allows the controller to create the token. The job never gets a session.
        ("", cvlan) => {
            let cvlan = tenant_state.cvlan_find(cvlan).ok_or_else(cvlan_unknown)?;
            (Role::Member.as_str(), cvlan.record.id.text())
        }
        _ => {
            return Err(trust_invalid(
                "a trust has either a role, or a CVLAN with tags; omit the role, or omit the \
                 CVLAN and the tags",
            ));
        }
    };
    let count = state.api_keys.of(tenant).filter(|key| key.trust.is_some()).count();
    check_limit("trusts", "tenant", count + 1, TRUSTS_MAX)?;
    let terms = TrustTerms {
        issuer: request.issuer.clone(),
        claims: request.claims.clone(),
        cvlan_id,
        tags: BTreeSet::from_iter(&request.tags).into_iter().cloned().collect(),
        jwks: request.jwks.clone(),
        ca_certificate: request.ca_certificate.clone(),
        allows_private_addresses: request.allows_private_addresses,
        ephemeral: request.ephemeral().then_some(true),
    };
    Ok((role, terms))
}

fn check_issuer(request: &TrustCreateRequest) -> Result<(), Rejection> {
    let TrustCreateRequest { issuer, jwks, ca_certificate: pem, .. } = request;
    text_check("the issuer", issuer)?;
    let is_usable = match split_url(issuer) {
        // With uploaded keys, the issuer is only a name.
        _ if !jwks.is_empty() => !issuer.is_empty(),
        Some(("https", _, path)) => !path.contains("/.well-known/"),
        Some(("http", ..)) => request.allows_private_addresses,
        _ => false,
    };
    if !is_usable {
        return Err(trust_invalid(format!(
            "the issuer {issuer:?} must be the https URL in the tokens' iss claim; only a trust \
             that allows private addresses may use http"
        )));
    }
    if jwks.len() > JWKS_MAX {
        return Err(trust_invalid(format!("the JWK Set must have at most {JWKS_MAX} bytes")));
    }
    let is_certificate = pem.contains("-----BEGIN CERTIFICATE-----") && !pem.contains("PRIVATE");
    if pem.len() > CA_CERTIFICATE_MAX || !(pem.is_empty() || is_certificate) {
        return Err(trust_invalid(format!(
            "the CA certificate must be PEM of at most {CA_CERTIFICATE_MAX} bytes, without a \
             private key"
        )));
    }
    Ok(())
}

fn check_claims(request: &TrustCreateRequest) -> Result<(), Rejection> {
    if !(1..=CLAIMS_MAX).contains(&request.claims.len()) {
        return Err(trust_invalid(format!(
            "a trust needs 1 to {CLAIMS_MAX} claims, such as repository_id; without one, it would \
             accept every customer of the issuer"
        )));
    }
    for (name, value) in &request.claims {
        text_check("a claim's name", name)?;
        text_check("a claim's value", value)?;
        if name.is_empty() || value.is_empty() {
            return Err(trust_invalid(format!("the claim {name:?} needs a name and a value")));
        }
        if UNSPECIFIC_CLAIMS.contains(&name.as_str()) {
            return Err(trust_invalid(format!(
                "the controller checks {name} itself, so a trust cannot require that claim; name \
                 a claim that identifies the job, such as sub"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_key::ApiKeyCommand;
    use crate::id::ApiKeyId;
    use crate::testing::{given, tenant, user, user_create};
    use crate::{Actor, Command};
    use serde_json::{Value, json};

    fn id(n: usize) -> ApiKeyId {
        ApiKeyId(uuid::Uuid::from_u128(n as u128))
    }

    fn create(n: usize, changes: Value) -> Command {
        let mut request = json!({"name": format!("t{n}"), "issuer": "https://ci.example", "role": "member", "claims": {"sub": "job"}});
        request.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let request = serde_json::from_value(request).unwrap();
        Command::ApiKey(ApiKeyCommand::CreateTrust { tenant: tenant(1), id: id(n), request })
    }

    #[test]
    fn a_trust_needs_a_specific_claim_a_secure_issuer_and_one_grant() {
        let mut w = given();
        w.ok(user_create(Some(1), 2, "ann", "tenantadmin"));
        for (changes, code) in [
            (json!({"claims": {}}), "trust_invalid"),
            (json!({"claims": {"sub": ""}}), "trust_invalid"),
            (json!({"claims": {"iss": "https://ci.example"}}), "trust_invalid"),
            (json!({"issuer": "http://ci.example"}), "trust_invalid"),
            (json!({"issuer": "https://ci.example/?a"}), "trust_invalid"),
            (json!({"issuer": SHARED_ISSUERS[0].0, "claims": {"ref": "main"}}), "trust_invalid"),
            (json!({"issuer": "https://GitLab.com/", "claims": {"ref": "main"}}), "trust_invalid"),
            (
                json!({"issuer": SHARED_ISSUERS[0].0, "claims": {"sub": "ref:main"}}),
                "trust_invalid",
            ),
            (json!({"role": ""}), "trust_invalid"),
            (json!({"cvlan": "net"}), "trust_invalid"),
            (json!({"tags": ["ci"]}), "trust_invalid"),
            (json!({"role": "", "cvlan": "nowhere"}), "cvlan_not_found"),
            (json!({"role": "superadmin"}), "role_place"),
            (json!({"role": "basic"}), "role_invalid"),
            (json!({"allowsPrivateAddresses": true}), "forbidden"),
        ] {
            let result = w.when(Actor::User(user(2), "ann".into()), create(1, changes.clone()));
            assert_eq!(result.unwrap_err().code, code, "{changes}");
        }
        w.ok(create(2, json!({"issuer": "https://gitlab.com", "claims": {"project_id": "4"}})));
        w.ok(create(
            3,
            json!({"issuer": SHARED_ISSUERS[0].0, "claims": {"sub": "repo:a/b:ref:main"}}),
        ));
        let claims = json!({"ci_config_ref_uri": "gitlab.com/a/b//.gitlab-ci.yml@refs/heads/main"});
        w.ok(create(4, json!({"issuer": "https://gitlab.com", "claims": claims})));
        w.level = crate::event::LEVEL_7;
        assert_eq!(w.code(create(1, json!({}))), "feature_level");
    }

    #[test]
    fn trusts_have_no_secret_create_no_trusts_and_are_limited() {
        let mut w = given();
        let events = w.ok(create(1, json!({"role": "tenantadmin"})));
        serde_json::to_string(&events).unwrap();
        assert!(w.state.api_keys.by_secret(&[0; 32]).is_none());
        let own = w.when(Actor::ApiKey(id(1), "t1".into()), create(2, json!({})));
        assert_eq!(own.unwrap_err().code, "forbidden");
        (2..=TRUSTS_MAX).for_each(|n| drop(w.ok(create(n, json!({})))));
        assert_eq!(w.code(create(TRUSTS_MAX + 1, json!({}))), "limit_reached");
    }
}
