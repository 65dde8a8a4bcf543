//! Certificate authorities that replaced the CA of a backup before it was restored.
//!
//! ```text
//!  restore with later keys       ─► the first start writes their CA into the log ─► agents notice nothing
//!  restore with the backup's keys ─► the later CA is lost ─► agents renew by their registered keys, and drop that CA
//! ```

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::security::ca::Ca;
use crate::service::App;
use crate::service::maintenance::certificates::ca;
use cvlan_core::crypto::ca::{CaReplacement, KEY_PURPOSE};
use cvlan_core::system::SystemCommand;
use cvlan_core::{Command, Meta};
use cvlan_proto::v1::CaReplaced;

/// Replays in a restored log the CA rotation that the restored keys reflect.
///
/// Call it before the listeners open, and only on a cluster's single member, whose log cannot be behind.
pub async fn adopt(app: &App) -> Result<(), Problem> {
    if app.security.machine_cas.restored_ms().is_none() {
        return Ok(());
    }
    let (own, system) = (app.security.ca.now(), || app.log.head().state.system.clone());
    if own.can_succeed(&system()) {
        // The rotation needed the retirement of any earlier CA.
        if system().ca.former.is_some() {
            ca::retire_former(app, Meta::default(), true).await?;
        }
        replace(app, &own).await?;
        tracing::info!(
            fingerprint = own.fingerprint(),
            "the certificate authority of the restored keys replaces that of the backup"
        );
    }
    if own.shows_retirement(&system()) {
        ca::retire_former(app, Meta::default(), true).await?;
    }
    Ok(())
}

async fn replace(app: &App, own: &Ca) -> Result<(), Problem> {
    let (secrets, system) =
        (app.security.cluster_keys.require()?, app.log.head().state.system.clone());
    // The restored keys may also have a newer cluster key than the log.
    let of_log = secrets.cluster.sealing_with(&system.challenge_key.key_id);
    let cluster = of_log.as_ref().unwrap_or(&secrets.cluster);
    let key = cluster.seal(KEY_PURPOSE, bytes(), secrets.signer.key_pem().as_bytes());
    let event = CaReplaced {
        ca: Some(ca::record(own.der())?),
        former: Some(ca::record(&system.ca_certificate)?),
        cross_certificate: own.former().map(|(_, cross)| cross.to_vec()).unwrap_or_default(),
        key: Some(key.map_err(Problem::internal)?),
    };
    let command = SystemCommand::CaReplace(Box::new(CaReplacement { event }));
    app.command(Meta::default(), Command::System(command)).await.map(drop)
}
