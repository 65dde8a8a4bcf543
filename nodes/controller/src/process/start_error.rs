//! Errors that prevent a controller from starting, and their remedies.

use cvlan_raft::OpenError;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::cluster::force::ForceError;
use cvlan_runtime::cluster::rebuild::RebuildError;
use cvlan_runtime::cluster::restore::RestoreError;
use cvlan_runtime::cluster::runtime_error::RuntimeError;
use cvlan_runtime::http::peer::certificates::ServerCertificateError;
use cvlan_runtime::security::ca::{CaError, CertificateError};
use cvlan_runtime::security::identity::IdentityError;
use std::net::SocketAddr;
use std::path::Path;

/// Why a controller failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its log cannot be opened.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// Forcing a new cluster failed.
    #[error(transparent)]
    Force(#[from] ForceError),
    /// Rebuilding it from the other members failed.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// A listen address cannot be bound.
    #[error("{flag} {address}: {source}")]
    Bind {
        /// The flag that sets the address.
        flag: &'static str,
        address: SocketAddr,
        source: std::io::Error,
    },
    /// The certificate for browsers is unusable.
    #[error("--tls-cert, --tls-key: {0}")]
    Certificate(#[from] CertificateError),
    /// The data directory's disk is full.
    #[error("the disk is full: {dir}: {source}")]
    DiskFull {
        /// The data directory.
        dir: String,
        /// The resulting error.
        source: Box<StartError>,
    },
    /// TLS or routes could not be set up.
    #[error("{0}")]
    Setup(String),
    /// A startup command was rejected.
    #[error("{0}")]
    Rejected(String),
}

impl From<OpenError> for StartError {
    fn from(e: OpenError) -> Self {
        Self::Runtime(e.into())
    }
}

impl From<RestoreError> for StartError {
    fn from(e: RestoreError) -> Self {
        Self::Runtime(e.into())
    }
}

impl From<IdentityError> for StartError {
    fn from(e: IdentityError) -> Self {
        Self::Runtime(e.into())
    }
}

impl From<CaError> for StartError {
    fn from(e: CaError) -> Self {
        Self::Runtime(e.into())
    }
}

impl From<ServerCertificateError> for StartError {
    fn from(e: ServerCertificateError) -> Self {
        match e {
            ServerCertificateError::Identity(e) => e.into(),
            ServerCertificateError::Rejected(problem) => problem.into(),
        }
    }
}

impl From<cvlan_projections::Error> for StartError {
    fn from(e: cvlan_projections::Error) -> Self {
        Self::Runtime(e.into())
    }
}

impl From<Problem> for StartError {
    fn from(e: Problem) -> Self {
        Self::Rejected(e.detail.into_owned())
    }
}

impl StartError {
    /// Attributes the error to a full disk, unless that cannot have caused it.
    pub fn on_full_disk(self, data: &Path) -> Self {
        match self {
            Self::Bind { .. } | Self::Certificate(_) => self,
            source => Self::DiskFull { dir: data.display().to_string(), source: Box::new(source) },
        }
    }

    /// Returns the remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Runtime(e) => e.hint(),
            Self::Force(e) => e.hint(),
            Self::Rebuild(e) => e.hint(),
            Self::Bind { source, .. } => match source.kind() {
                std::io::ErrorKind::AddrInUse => {
                    "is another cvlan-api running? stop it, or choose another port"
                }
                std::io::ErrorKind::PermissionDenied => {
                    "ports below 1024 require CAP_NET_BIND_SERVICE"
                }
                _ => "use an address of this host",
            },
            Self::Certificate(_) => {
                "supply the certificate with its chain and the matching key, both in PEM and readable by this user"
            }
            Self::DiskFull { .. } => "free some disk space and start it again; no data was lost",
            Self::Setup(_) | Self::Rejected(_) => {
                "run with RUST_LOG=debug and check the log output"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::process::start_error::*;

    #[test]
    fn a_full_disk_is_not_blamed_for_a_port_in_use() {
        let on_full_disk =
            |error: StartError| error.on_full_disk("/srv/cvlan".as_ref()).to_string();
        let source = std::io::ErrorKind::AddrInUse.into();
        let port =
            StartError::Bind { flag: "--listen", address: ([127, 0, 0, 1], 1).into(), source };
        assert!(on_full_disk(port).starts_with("--listen 127.0.0.1:1: "));
        let other = StartError::Setup("no file".to_owned());
        assert_eq!(on_full_disk(other), "the disk is full: /srv/cvlan: no file");
    }
}
