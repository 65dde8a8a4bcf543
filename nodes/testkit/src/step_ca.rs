//! Runs step-ca in tests. It issues certificates over ACME and signs machine certificates.

use crate::TEST_TIMEOUT;
use crate::machine::http_client;
use crate::process::{Process, free_ports};
use crate::wait::poll;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub struct StepCa {
    process: Option<Process>,
    program: PathBuf,
    dir: PathBuf,
    port: u16,
    /// The loopback port on which it validates ACME challenges.
    pub challenge_port: u16,
    /// The root certificate, PEM.
    pub root_pem: String,
}

fn program() -> Option<PathBuf> {
    let named = std::env::var_os("STEP_CA_BIN").map(PathBuf::from);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join("step-ca"));
    named.into_iter().chain(found).find(|program| program.is_file())
}

/// Returns the certificate parameters and key of a CA.
fn authority(name: &str, max_path_len: u8) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(max_path_len));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap())
}

impl StepCa {
    /// Creates its files in `dir` and picks ports, without starting it. Reports a skip and returns
    /// `None` if step-ca is not installed.
    pub fn new(dir: &Path, provisioners: Value) -> Option<Self> {
        let Some(program) = program() else {
            crate::skip("step-ca is missing: `make test` installs it, or set STEP_CA_BIN");
            return None;
        };
        let (root, root_key) = authority("Company Root", 1);
        let root_pem = root.self_signed(&root_key).unwrap().pem();
        let (intermediate, intermediate_key) = authority("Company Intermediate", 0);
        let intermediate_pem =
            intermediate.signed_by(&intermediate_key, &Issuer::new(root, &root_key)).unwrap().pem();
        let [port, challenge_port] = free_ports();
        for (name, text) in [
            ("root.pem", root_pem.clone()),
            ("middle.pem", intermediate_pem),
            ("middle.key", intermediate_key.serialize_pem()),
            ("ssh.key", KeyPair::generate().unwrap().serialize_pem()),
        ] {
            std::fs::write(dir.join(name), text).unwrap();
        }
        let dir = dir.to_owned();
        let ca = Self { process: None, program, dir, port, challenge_port, root_pem };
        ca.set_provisioners(provisioners);
        Some(ca)
    }

    /// Replaces step-ca's provisioners, effective from its next start.
    pub fn set_provisioners(&self, provisioners: Value) {
        let (dir, port) = (&self.dir, self.port);
        let config = json!({
            "root": dir.join("root.pem"),
            "crt": dir.join("middle.pem"),
            "key": dir.join("middle.key"),
            "ssh": {"userKey": dir.join("ssh.key"), "hostKey": dir.join("ssh.key")},
            "address": format!("127.0.0.1:{port}"),
            "dnsNames": ["127.0.0.1"],
            "db": {"type": "badgerv2", "dataSource": dir.join("db")},
            "logger": {"format": "text"},
            "authority": {"provisioners": provisioners, "backdate": "1s"},
        });
        std::fs::write(dir.join("ca.json"), config.to_string()).unwrap();
    }

    /// Base URL, without a trailing slash.
    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// Starts step-ca and waits until it responds.
    pub async fn start(&mut self) {
        let log = self.dir.join("log");
        let log = std::fs::File::options().create(true).append(true).open(log).unwrap();
        let mut command = Command::new(&self.program);
        command.env_clear().env("HOME", &self.dir).env("STEPPATH", &self.dir);
        command.args(["--insecure", "--acme-http-port", &self.challenge_port.to_string()]);
        command.arg(self.dir.join("ca.json")).stdout(Stdio::from(log.try_clone().unwrap()));
        self.process = Some(Process::start(command.stderr(log)).unwrap());
        let (http, url) = (http_client(&self.root_pem), format!("{}/health", self.url()));
        let check = async || http.get(&url).send().await.map(drop).map_err(|e| e.to_string());
        if let Err(error) = poll("step-ca responds", TEST_TIMEOUT, check).await {
            panic!("{error}: {}", self.log());
        }
    }

    /// Signs a certificate for this URI and key with step-ca's intermediate, bypassing the
    /// controller.
    pub fn sign(&self, uri: &str, key: &KeyPair) -> String {
        self.sign_with(CertificateParams::default(), uri, key)
    }

    pub fn sign_expired(&self, uri: &str, key: &KeyPair) -> String {
        let mut params = CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2020, 4, 1);
        self.sign_with(params, uri, key)
    }

    fn sign_with(&self, mut params: CertificateParams, uri: &str, key: &KeyPair) -> String {
        let read = |name: &str| std::fs::read_to_string(self.dir.join(name)).unwrap();
        let intermediate = KeyPair::from_pem(&read("middle.key")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&read("middle.pem"), intermediate).unwrap();
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let leaf = params.signed_by(key, &issuer).unwrap();
        [leaf.pem(), read("middle.pem")].concat()
    }

    /// Stops step-ca and keeps its files.
    pub fn stop(&mut self) {
        drop(self.process.take());
    }

    /// Returns step-ca's log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }
}

/// Returns the certificate (DER) that `https://localhost:PORT/` presents to a browser that trusts
/// this CA.
pub async fn web_certificate(port: u16, ca_pem: &str) -> Result<Vec<u8>, String> {
    let ca = reqwest::Certificate::from_pem(ca_pem.as_bytes()).unwrap();
    let browser = reqwest::Client::builder().tls_certs_only([ca]).tls_info(true).no_proxy();
    let url = format!("https://localhost:{port}/");
    let response = browser.build().unwrap().get(url).send().await.map_err(|e| format!("{e:?}"))?;
    let tls = response.extensions().get::<reqwest::tls::TlsInfo>().unwrap();
    Ok(tls.peer_certificate().unwrap().to_vec())
}
