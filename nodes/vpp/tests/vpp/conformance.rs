//! Runs one scenario three ways: this client with the fake, VPP's Python client with the fake, and
//! this client with a real VPP. All must produce the same output.

use std::path::Path;
use std::process::Command;

use cvlan_testkit::PATIENCE;
use vpp_api_client::Client;
use vpp_api_client::fake::Fake;

use crate::common::{python_with_papi, variable};
use crate::real::{self, RealVpp};
use crate::scenario::{self, APIS, EXPECTED};

#[tokio::test]
async fn the_fake_tells_what_is_expected() {
    let folder = tempfile::tempdir().unwrap();
    let fake = Fake::start(folder.path().join("api.sock")).unwrap();
    let vpp = Client::connect(fake.path(), APIS).await.unwrap();
    let told = scenario::run(&vpp).await.unwrap();
    assert_eq!(told, EXPECTED, "\n{told}");
    assert_eq!(fake.mistakes(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn vpps_own_client_hears_the_same_from_the_fake() {
    let Some(python) = python_with_papi() else { return };
    let Some(definitions) = variable("VPP_API_JSON", "a folder with VPP's *.api.json files") else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let fake = Fake::start(folder.path().join("api.sock")).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vpp/scenario/papi.py");
    let mut command = tokio::process::Command::new(python);
    command.arg(script).arg(fake.path()).arg(definitions).kill_on_drop(true);
    let told = tokio::time::timeout(PATIENCE, command.output()).await;
    let told = told.expect("the script ends").unwrap();
    let errors = String::from_utf8_lossy(&told.stderr);
    assert!(told.status.success(), "{errors}");
    assert_eq!(String::from_utf8_lossy(&told.stdout), EXPECTED, "\n{errors}");
    assert_eq!(fake.mistakes(), Vec::<String>::new());
}

/// The VPP instance uses none of the host's network interfaces.
#[tokio::test]
async fn a_real_vpp_tells_the_same() {
    let Some(program) = real::program("VPP's own answers") else { return };
    let folder = tempfile::tempdir().unwrap();
    let _running = RealVpp::start(Command::new(program), folder.path());
    let vpp = real::connect(folder.path(), APIS).await;
    let told = scenario::run(&vpp).await.unwrap();
    assert_eq!(told, EXPECTED, "\n{told}");
}
