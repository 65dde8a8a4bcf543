//! Tests drift where it needs a log: with a saved plan, and after a trim and a restore.

use crate::archive::{filled, stop_trimming, trimming, write_until_trimmed};
use crate::common::{Controller, Session};
use cvlan_runtime::cluster::restore::restore_backup;
use reqwest::Method;
use serde_json::{Value, json};

const PLAN: &str = "/tenants/acme/plan";
const APPLY: &str = "/tenants/acme/apply";

fn files(description: &str) -> Value {
    json!({"settings": {"groups": {"ops": {"description": description}}}})
}

/// Applies the files, and returns a request with their saved plan.
async fn start_pipeline(admin: &Session<'_>) -> Value {
    admin.acme().await;
    admin.post(APPLY, files("agreed")).await.expect(200);
    let mut saved = files("agreed");
    saved["plannedAt"] =
        admin.post(PLAN, files("agreed")).await.expect(200).json()["plannedAt"].clone();
    saved
}

async fn edit_by_hand(admin: &Session<'_>) {
    admin.patch("/tenants/acme/groups/ops", json!({"description": "by hand"})).await.expect(200);
}

async fn drift(admin: &Session<'_>, request: Value) -> Value {
    admin.post(APPLY, request).await.problem(409, "drift").json()["drift"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_plan_fails_for_an_edit_that_follows_it() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let saved = start_pipeline(&admin).await;
    edit_by_hand(&admin).await;
    assert_eq!(drift(&admin, saved).await["put"]["groups"]["ops"]["description"], "by hand");
}

#[tokio::test(flavor = "multi_thread")]
async fn drift_outlasts_a_trim_and_a_restore_in_soak() {
    let controller = Controller::with(|data| trimming(data, None)).await;
    let admin = controller.admin().await;
    start_pipeline(&admin).await;
    edit_by_hand(&admin).await;
    let before = drift(&admin, files("agreed")).await;
    let edited = controller.seq();
    write_until_trimmed(&filled(&controller).await, edited).await;

    let controller = stop_trimming(controller, None).await;
    let download = controller.admin().await.request(Method::GET, "/cluster/backup").send();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("it.cvbackup");
    std::fs::write(&file, download.await.unwrap().bytes().await.unwrap()).unwrap();
    controller.running.stop().await;
    let data = dir.path().join("data");
    restore_backup(&file, &controller.dir.path().join("keys"), &data, None, Vec::new())
        .await
        .unwrap();

    let restored = Controller::start_on(&data, &controller.password).await;
    let admin = restored.admin().await;
    assert_eq!(drift(&admin, files("agreed")).await, before);
    assert_eq!(before["edits"][0]["author"], "admin");
    let mut overwriting = files("agreed");
    overwriting["overwrite"] = json!([before["edits"][0]["event"]]);
    admin.post(APPLY, overwriting).await.expect(200);
    admin.post(APPLY, files("committed")).await.expect(200);
}
