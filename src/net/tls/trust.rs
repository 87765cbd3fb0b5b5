//! Client-side TLS configuration: the CAs to trust and the certificate to present.

use std::collections::BTreeMap;
use std::env::var_os;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CipherSuite, ClientConfig, Error, InconsistentKeys, RootCertStore, SupportedCipherSuite,
};

use super::sessions::ClusterSessionStore;
use super::{TlsError, files, reason};

/// Checks that a client certificate is usable, and belongs to its private key.
type KeyCheck = fn(&CertifiedKey) -> Result<(), Error>;

/// The PEM files that a client uses for `https` endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CAs that issued the nodes' certificates. Defaults to the system's trusted CAs.
    pub ca: Option<PathBuf>,
    /// The client certificate, if the nodes require one.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`. If unset, the certificate file must also contain the key.
    pub key: Option<PathBuf>,
}

impl TlsFiles {
    /// The environment variable that holds the path of the CA file.
    pub const CA: &str = "ROOST_CA";
    /// The environment variable that holds the path of the client certificate.
    pub const CERTIFICATE: &str = "ROOST_CERT";
    /// The environment variable that holds the path of the client's private key.
    pub const KEY: &str = "ROOST_KEY";

    /// Reads the paths from the environment. An empty variable counts as unset.
    pub fn from_env() -> TlsFiles {
        let path = |name| var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        TlsFiles {
            ca: path(TlsFiles::CA),
            certificate: path(TlsFiles::CERTIFICATE),
            key: path(TlsFiles::KEY),
        }
    }

    /// Returns the paths of the files that are set.
    pub fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.ca, &self.certificate, &self.key].into_iter().flatten()
    }

    /// Loads the files into a rustls configuration.
    pub(crate) fn load(&self) -> Result<ClientConfig, TlsError> {
        self.load_with_reader(&files::read, CertifiedKey::keys_match)
    }

    /// Like `load`, but a path that is a key of `contents` stands for that PEM text instead of a
    /// file. This keeps a private key that is embedded in another file off the disk.
    ///
    /// This is for kubeconfig files, so it also accepts an X.509 version 1 client certificate, as
    /// Kubernetes does. A roost node would reject one.
    #[doc(hidden)]
    pub fn load_with_contents(
        &self,
        contents: &BTreeMap<PathBuf, Vec<u8>>,
    ) -> Result<ClientConfig, TlsError> {
        let read = |path: &Path| contents.get(path).cloned().map_or_else(|| files::read(path), Ok);
        self.load_with_reader(&read, keys_match_in_any_version)
    }

    fn load_with_reader(
        &self,
        read: &dyn Fn(&Path) -> Result<Vec<u8>, TlsError>,
        check: KeyCheck,
    ) -> Result<ClientConfig, TlsError> {
        let roots = match &self.ca {
            Some(path) => files::parse_roots(path, &read(path)?)?,
            None => system_roots()?,
        };
        self.configure_with_reader(Some(roots), read, check)
    }

    /// Like `load`, but for a client of a single cluster, which can resume a TLS session on any
    /// node.
    pub fn load_for_cluster(&self) -> Result<ClientConfig, TlsError> {
        let mut config = self.load()?;
        config.resumption = Resumption::store(Arc::new(ClusterSessionStore::default()));
        Ok(config)
    }

    /// Builds a configuration that trusts `roots` and presents the client certificate, if there is
    /// one. With `None`, it trusts no CA.
    pub fn configure(&self, roots: Option<RootCertStore>) -> Result<ClientConfig, TlsError> {
        self.configure_with_reader(roots, &files::read, CertifiedKey::keys_match)
    }

    fn configure_with_reader(
        &self,
        roots: Option<RootCertStore>,
        read: &dyn Fn(&Path) -> Result<Vec<u8>, TlsError>,
        check: KeyCheck,
    ) -> Result<ClientConfig, TlsError> {
        let mut provider = default_provider();
        // Prefer the SHA-256 cipher suite. A handshake computes many hashes, and most CPUs
        // accelerate SHA-256 but not SHA-384.
        let is_other =
            |suite: &SupportedCipherSuite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256;
        provider.cipher_suites.sort_by_key(is_other);

        let key_provider = provider.key_provider;
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots.unwrap_or_else(RootCertStore::empty));

        let Some(path) = &self.certificate else {
            return match &self.key {
                Some(key) => Err(TlsError::KeyWithoutCertificate(key.clone())),
                None => Ok(builder.with_no_client_auth()),
            };
        };

        let certificates = files::parse_certificates(path, &read(path)?)?;
        let key_path = self.key.as_ref().unwrap_or(path);
        let key = files::parse_key(key_path, &read(key_path)?)?;

        let mismatch = |cause| TlsError::KeyMismatch {
            key: key_path.clone(),
            certificate: path.clone(),
            cause,
        };
        let key = key_provider.load_private_key(key).map_err(mismatch)?;
        let pair = CertifiedKey::new(certificates, key);
        check(&pair).map_err(mismatch)?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))))
    }
}

/// Like [`CertifiedKey::keys_match`], but accepts a version 1 certificate. rustls cannot parse one,
/// so this looks for the encoded public key in the certificate's bytes.
fn keys_match_in_any_version(pair: &CertifiedKey) -> Result<(), Error> {
    match pair.keys_match() {
        Err(Error::InvalidCertificate(err)) if reason::is_version_1(&err) => {}
        result => return result,
    }

    let public_key = pair.key.public_key().ok_or(InconsistentKeys::Unknown)?;
    if !pair.end_entity_cert()?.windows(public_key.len()).any(|bytes| bytes == &*public_key) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(())
}

/// Returns the system's trusted CAs together with those in the file `ca`. Fails if there are none
/// or the file cannot be read.
#[cfg(feature = "server")]
pub(super) fn system_and_file_roots(ca: Option<&Path>) -> Result<RootCertStore, TlsError> {
    let Some(path) = ca else { return system_roots() };
    let mut roots = files::parse_roots(path, &files::read(path)?)?;
    roots.roots.extend(system_roots().map_or(Vec::new(), |system| system.roots));
    Ok(roots)
}

pub(super) fn system_roots() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() { Err(TlsError::NoSystemRoots) } else { Ok(roots) }
}
