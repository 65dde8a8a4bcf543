//! The operations on the cluster's certificate authority.

use crate::service::call::{Call, Reply};
use cvlan_core::Command;
use cvlan_core::crypto::ca::{CaReplacement, KEY_PURPOSE};
use cvlan_core::rules::{LEVEL_7, LEVEL_12, timestamp};
use cvlan_core::system::SystemCommand;
use cvlan_operations as op;
use cvlan_proto::v1::{self, CaReplaced};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::bytes;
use cvlan_runtime::service::App;
use cvlan_runtime::service::maintenance::certificates::ca::{record, retire_former};

/// Maximum number of machines, vrouters and controllers listed in a response.
const LISTED_MAX: usize = 100;

/// Returns the trusted CAs, and the machines, vrouters and controllers that still depend on the
/// former CA.
pub async fn status(Call { cx, .. }: Call<op::CaGet>) -> Reply<v1::CaStatus> {
    let ca = &cx.head.state.system.ca;
    let (count, waiting) = cx.head.state.ca_waiting(LISTED_MAX);
    let body = v1::CaStatus {
        fingerprint: match ca.fingerprint.is_empty() {
            true => cx.app.security.ca.now().fingerprint(),
            false => ca.fingerprint.clone(),
        },
        former_fingerprint: ca.former.iter().map(|f| f.ca.fingerprint.clone()).collect(),
        replaced_at: ca.former.as_ref().map(|former| timestamp(former.replaced_ms)),
        waiting_count: u32::try_from(count).unwrap_or(u32::MAX),
        waiting,
    };
    Ok(cx.read(body))
}

/// Generates a new CA, which signs from now on.
pub async fn replace(Call { cx, .. }: Call<op::CaRotate>) -> Reply {
    cx.app.require_level(LEVEL_7)?;
    let secrets = cx.app.security.cluster_keys.require()?;
    let new = secrets.signer.successor(now_ms()).map_err(Problem::internal)?;
    let key = secrets.cluster.seal(KEY_PURPOSE, bytes(), new.key_pem.as_bytes());
    let event = CaReplaced {
        ca: Some(record(&new.certificate)?),
        former: Some(record(secrets.signer.ca().der())?),
        cross_certificate: new.cross_certificate,
        key: Some(key.map_err(Problem::internal)?),
    };
    let command = SystemCommand::CaReplace(Box::new(CaReplacement { event }));
    cx.write(Command::System(command)).await
}

/// Stops trusting the former CA and deletes the tokens that pin it.
pub async fn retire(Call { cx, body, .. }: Call<op::CaRetire>) -> Reply {
    cx.app.require_level(LEVEL_7)?;
    let response = retire_former(&cx.app, App::meta(cx.caller()?)?, body.force).await?;
    Ok(cx.app.written(&response, ()))
}

pub async fn readmit(Call { cx, body, .. }: Call<op::ClusterReadmit>) -> Reply {
    if body.all != body.name.is_empty() {
        return Err(Problem::invalid("name_invalid", "specify either `name` or `all`"));
    }
    cx.app.require_level(LEVEL_12)?;
    let name = (!body.all).then_some(body.name);
    cx.write(Command::System(SystemCommand::Readmit { name })).await
}
