//! Exchanges a join token for the vrouter's identity.
//!
//! The certificate's key is durable before it is sent to a controller. Retrying recovers from a
//! crash at any later point, because the same token and key identify the same vrouter.

use cvlan_base::name::clean_pasted_secret;
use cvlan_base::token::vrouter::vrouter_token_parse;
use cvlan_base::version;
use cvlan_link::backoff::Backoff;
use cvlan_link::controller::{ControllerClient, ControllerError, ControllerUrl};
use cvlan_link::enrol::{EnrolError, check_certificate, csr_pem, generate_device_key, trust_token};
use cvlan_link::store::{Enrolment, Identity, Store, StoreError};
use cvlan_link::{URLS_MAX, tls};
use cvlan_proto::v1;
use serde::Deserialize;
use tokio::time::sleep;
use uuid::Uuid;

// Parsed leniently, because newer controllers may add fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinResponse {
    vrouter_id: Uuid,
    #[serde(default)]
    name: String,
    certificate: String,
    #[serde(default)]
    ca_chain: Vec<String>,
}

/// Adopts the CA and the controller URLs from a token that a joined vrouter has not seen before.
/// Its identity is unchanged.
///
/// Each token is applied once, so one left in the settings cannot restore a retired CA. Returns
/// true if the token is this vrouter's own. A removed vrouter needs a new token to join again.
pub(crate) fn trust_new_token(
    store: &mut Store,
    own: Uuid,
    token: &str,
) -> Result<bool, StoreError> {
    let claims = match vrouter_token_parse(token) {
        Ok(claims) => claims,
        Err(error) => {
            tracing::warn!(
                "this vrouter has already joined; ignoring its invalid token: {error}; remove the \
                 token from the settings of vrouterd"
            );
            return Ok(false);
        }
    };
    let id = Uuid::from_slice(&claims.vrouter_id).unwrap_or_default();
    if id == own || store.enrolment()?.is_some_and(|enrolment| enrolment.token_id == id) {
        return Ok(id == own);
    }
    tracing::warn!(
        "this vrouter keeps its identity, and uses only the CA and the controllers from the new \
         token. To join as another vrouter, stop it and remove its state directory"
    );
    trust_token(store, &claims.ca_spki_sha256, &claims.urls)?;
    store.set_token(id).map(|()| false)
}

/// Joins with a token, retrying until a controller accepts or rejects it.
pub(crate) async fn join(store: &mut Store, token: &str, endpoint: &str) -> Result<(), EnrolError> {
    let crypto = |error: String| EnrolError::Crypto(error);
    let claims = vrouter_token_parse(token).map_err(EnrolError::Token)?;
    let urls = claims.urls.iter().filter_map(|url| url.parse::<ControllerUrl>().ok());
    let urls: Vec<ControllerUrl> = urls.take(URLS_MAX).collect();
    let enrolment = begin_enrolment(store, &claims)?;
    let request = v1::VRouterJoinRequest {
        token: clean_pasted_secret(token),
        csr: csr_pem(&enrolment.device_key)?,
        endpoint: endpoint.to_owned(),
        version: version::get().to_owned(),
    };
    let body = serde_json::to_vec(&request).map_err(|error| crypto(error.to_string()))?;
    let tls =
        tls::client_config(enrolment.ca_pin, None).map_err(|error| crypto(error.to_string()))?;
    let controller = ControllerClient::new(&tls).map_err(|error| crypto(error.to_string()))?;
    let mut backoff = Backoff::new(urls.len());
    for url in urls.iter().cycle() {
        let error = match controller.post::<JoinResponse>(url, "/vrouter/join", body.clone()).await
        {
            Ok(response) => {
                check_certificate(&response.certificate, &enrolment.device_key)?;
                tracing::info!(vrouter = %response.name, "joined");
                return Ok(store.complete_enrolment(&identity(enrolment, response))?);
            }
            Err(error) => error,
        };
        let is_final = error.is_final();
        if let (true, ControllerError::Problem { code, detail, .. }) = (is_final, &error) {
            return Err(EnrolError::Refused { code: code.clone(), detail: detail.clone() });
        }
        tracing::warn!(%url, "cannot join: {error}; retrying");
        sleep(backoff.wait()).await;
    }
    Err(EnrolError::NoUrl)
}

fn begin_enrolment(
    store: &mut Store,
    claims: &v1::VRouterTokenClaims,
) -> Result<Enrolment, EnrolError> {
    let token_id = Uuid::from_slice(&claims.vrouter_id).unwrap_or_default();
    let ca_pin = claims.ca_spki_sha256.as_slice().try_into().unwrap_or_default();
    let pending = store.enrolment()?.filter(|pending| {
        pending.token_id == token_id && pending.ca_pin == ca_pin && !pending.device_key.is_empty()
    });
    let enrolment = match pending {
        Some(pending) => pending,
        // A vrouter belongs to no tenant, and its token contains a secret instead of a machine's
        // nonce.
        None => Enrolment {
            token_id,
            tenant_slug: String::new(),
            ca_pin,
            device_key: generate_device_key()?,
            nonce: [0; 16],
        },
    };
    store.begin_enrolment(&enrolment, &claims.urls)?;
    Ok(enrolment)
}

fn identity(enrolment: Enrolment, response: JoinResponse) -> Identity {
    Identity {
        node_id: response.vrouter_id,
        // Each gateway has its own key.
        wg_key: [0; 32],
        ca_pin: enrolment.ca_pin,
        device_key: enrolment.device_key,
        certificate: response.certificate,
        ca_chain: response.ca_chain.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::token::vrouter::vrouter_token_make;

    #[test]
    fn only_the_vrouters_own_token_is_consumed() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::open_vrouter(&directory.path().join("state")).unwrap();
        let claims = |id: u8| v1::VRouterTokenClaims {
            vrouter_id: vec![id; 16],
            secret: vec![7; 32],
            ca_spki_sha256: vec![8; 32],
            urls: vec!["https://192.0.2.1:8444".into()],
        };
        begin_enrolment(&mut store, &claims(2)).unwrap();
        let own = Uuid::from_bytes([1; 16]);
        for (id, wanted) in [(1, true), (2, false)] {
            let token = vrouter_token_make(&claims(id));
            assert_eq!(trust_new_token(&mut store, own, &token).unwrap(), wanted, "{id}");
        }
    }
}
