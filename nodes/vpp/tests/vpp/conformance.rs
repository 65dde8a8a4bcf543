//! Runs one scenario three ways: this client with the fake, VPP's Python client with the fake, and
//! this client with a real VPP. All must produce the same output.

use std::path::Path;
use std::process::Command;

use cvlan_testkit::TEST_TIMEOUT;
use vpp_api_client::Client;
use vpp_api_client::fake::Fake;

use crate::common::{python_with_papi, variable};
use crate::real::{self, RealVpp};
use crate::scenario::{self, APIS, EXPECTED};

#[tokio::test]
async fn fake_produces_expected_transcript() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::start(dir.path().join("api.sock")).unwrap();
    let vpp = Client::connect(fake.path(), APIS).await.unwrap();
    let transcript = scenario::run(&vpp).await.unwrap();
    assert_eq!(transcript, EXPECTED, "\n{transcript}");
    assert_eq!(fake.mistakes(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn python_client_produces_same_transcript_with_fake() {
    let Some(python) = python_with_papi() else { return };
    let Some(definitions) = variable("VPP_API_JSON", "a directory with VPP's *.api.json files")
    else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::start(dir.path().join("api.sock")).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vpp/scenario/papi.py");
    let mut command = tokio::process::Command::new(python);
    command.arg(script).arg(fake.path()).arg(definitions).kill_on_drop(true);
    let transcript = tokio::time::timeout(TEST_TIMEOUT, command.output()).await;
    let transcript = transcript.expect("the script ends").unwrap();
    let errors = String::from_utf8_lossy(&transcript.stderr);
    assert!(transcript.status.success(), "{errors}");
    assert_eq!(String::from_utf8_lossy(&transcript.stdout), EXPECTED, "\n{errors}");
    assert_eq!(fake.mistakes(), Vec::<String>::new());
}

/// The VPP instance uses none of the host's network interfaces.
#[tokio::test]
async fn real_vpp_produces_same_transcript() {
    let Some(program) = real::program("VPP's own answers") else { return };
    let dir = tempfile::tempdir().unwrap();
    let _running = RealVpp::start(Command::new(program), dir.path());
    let vpp = real::connect(dir.path(), APIS).await;
    let transcript = scenario::run(&vpp).await.unwrap();
    assert_eq!(transcript, EXPECTED, "\n{transcript}");
}
