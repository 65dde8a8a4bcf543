//! Shared by the tests.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use cvlan_testkit::skip;
use tempfile::TempDir;
use vpp_api_client::Client;
use vpp_api_client::fake::Fake;
use vpp_api_client::{interface, ip, wireguard};

/// A fake and a client of it. The folder has the socket.
pub struct Pair {
    pub fake: Fake,
    pub vpp: Client,
    _folder: TempDir,
}

pub async fn pair() -> Pair {
    let folder = tempfile::tempdir().unwrap();
    let fake = Fake::start(folder.path().join("api.sock")).unwrap();
    let apis = [interface::API, ip::API, wireguard::API];
    let vpp = Client::connect(fake.path(), &apis).await.unwrap();
    Pair { fake, vpp, _folder: folder }
}

/// A variable that a test needs, or a line that no test runner hides.
pub fn variable(name: &str, what: &str) -> Option<OsString> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    if value.is_none() {
        skip(&format!("set {name} to {what}"));
    }
    value
}

/// The Python that has VPP's own client: the one that `VPP_PAPI_PYTHON` names, or `python3`.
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
