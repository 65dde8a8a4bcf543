//! Helpers shared by the tests.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use cvlan_testkit::skip;
use tempfile::TempDir;
use vpp_api_client::Client;
use vpp_api_client::fake::Fake;
use vpp_api_client::{interface, ip, wireguard};

/// A fake and a client connected to it. The directory holds the socket.
pub struct Pair {
    pub fake: Fake,
    pub vpp: Client,
    _dir: TempDir,
}

pub async fn pair() -> Pair {
    let dir = tempfile::tempdir().unwrap();
    let fake = Fake::start(dir.path().join("api.sock")).unwrap();
    let apis = [interface::API, ip::API, wireguard::API];
    let vpp = Client::connect(fake.path(), &apis).await.unwrap();
    Pair { fake, vpp, _dir: dir }
}

/// Returns an environment variable that a test needs, or reports the skip in uncaptured output.
pub fn variable(name: &str, what: &str) -> Option<OsString> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    if value.is_none() {
        skip(&format!("set {name} to {what}"));
    }
    value
}

/// Returns the Python that has VPP's own client: `VPP_PAPI_PYTHON`, or `python3`.
pub fn python_with_papi() -> Option<OsString> {
    let python = std::env::var_os("VPP_PAPI_PYTHON").unwrap_or_else(|| "python3".into());
    let mut import = Command::new(&python);
    import.args(["-c", "import vpp_papi"]).stderr(Stdio::null());
    if import.status().is_ok_and(|status| status.success()) {
        return Some(python);
    }
    skip("no Python with vpp_papi: `pip install vpp-papi`, or set VPP_PAPI_PYTHON");
    None
}
