//! A certificate or password that was accepted against a file of `access.any_of`. A reload may remove it from that file
//! while the request is still open.

use std::sync::Arc;
use std::time::SystemTime;

use smol_str::SmolStr;

use super::basic::BasicAuth;
use super::client_cert::ClientCert;
use super::method::Method;
use super::request::Identity;
use crate::resolve::destination::ResolvedEndpoint;

/// The credential with which `client_cert` or `basic_auth` has admitted a request.
pub struct FileCredential {
    /// The pattern of the entry that has the method.
    pub(crate) pattern: SmolStr,
    /// The endpoint at which that entry applied. A route may have led the request on to another.
    pub(crate) destination: ResolvedEndpoint,
    pub(crate) proof: Proof,
}

/// A credential, with the method that has verified it.
pub(crate) enum Proof {
    Certificate {
        method: Arc<ClientCert>,
        chain: Vec<Vec<u8>>,
        /// The time of the admission. The chain is verified as of that time, so that a connection outlives its
        /// certificate even if the file changes.
        at: SystemTime,
    },
    Password {
        method: Arc<BasicAuth>,
        user: String,
    },
}

impl FileCredential {
    /// Returns the credential of a request that `method` has just allowed, or `None` for a method without a file.
    pub(crate) fn new(
        pattern: &SmolStr,
        method: &Method,
        identity: &Identity,
        certificates: &[Vec<u8>],
        destination: &ResolvedEndpoint,
    ) -> Option<FileCredential> {
        let proof = match method {
            Method::ClientCert(method) => Proof::Certificate {
                method: method.clone(),
                chain: certificates.to_vec(),
                at: SystemTime::now(),
            },
            Method::Basic(method) => Proof::Password { method: method.clone(), user: identity.user.clone()? },
            _ => return None,
        };
        Some(FileCredential { pattern: pattern.clone(), destination: destination.clone(), proof })
    }
}

impl Proof {
    /// Whether the file of `current` still vouches for the credential.
    pub(crate) fn is_trusted_by(&self, current: &Method) -> bool {
        match (self, current) {
            (Proof::Certificate { method, chain, at }, Method::ClientCert(current)) => {
                current.still_trusts(method, chain, *at)
            }
            (Proof::Password { method, user }, Method::Basic(current)) => current.still_trusts(method, user),
            _ => false,
        }
    }
}
