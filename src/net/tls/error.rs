//! The reasons why TLS cannot be set up, and why a handshake with a server fails.

use std::io;
use std::path::PathBuf;

use rustls::pki_types::InvalidDnsNameError;
use rustls::server::VerifierBuilderError;

use super::reason;
use crate::text::secret_file_name;
use crate::threads::ThreadsError;

/// Why TLS could not be set up from a set of PEM files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file could not be read.
    #[error("{}: {cause}", secret_file_name(path, "the key or certificate file"))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },

    /// This file contains no certificate.
    #[error("{0} has no certificate in PEM format (-----BEGIN CERTIFICATE-----)")]
    NoCertificate(PathBuf),

    /// This file contains a `TRUSTED CERTIFICATE` section.
    #[error(
        "{0} has a certificate in OpenSSL's own format: convert each with `openssl x509 -in \
         FILE -out NEW`"
    )]
    OpenSslFormat(PathBuf),

    /// Some of the certificates in a file are malformed.
    #[error(
        "{path}: only {read} of {total} certificates can be read: each must be Base64 between \
         -----BEGIN CERTIFICATE----- and -----END CERTIFICATE-----"
    )]
    MalformedCertificate {
        /// The file.
        path: PathBuf,
        /// The number of certificates before the first malformed one.
        read: usize,
        /// The number of certificates in the file.
        total: usize,
    },

    /// This file contains no private key.
    #[error("{0} has no private key in PEM format (-----BEGIN PRIVATE KEY-----)")]
    NoKey(PathBuf),

    /// The private key in this file is protected by a passphrase.
    #[error("{0} has an encrypted key: decrypt it with `openssl pkey -in FILE -out NEW`")]
    EncryptedKey(PathBuf),

    /// A client was given this key file, but no certificate.
    #[error("{}: a client key requires a client certificate", secret_file_name(.0, "the key file"))]
    KeyWithoutCertificate(PathBuf),

    /// The private key does not belong to the certificate, or one of them is not supported.
    #[error("{}", reason::for_key_pair(key, certificate, cause))]
    KeyMismatch {
        /// The key file.
        key: PathBuf,
        /// The certificate file.
        certificate: PathBuf,
        /// The error from rustls.
        cause: rustls::Error,
    },

    /// A certificate cannot be used as a CA.
    #[error("{path}: {cause}")]
    InvalidCa {
        /// The file.
        path: PathBuf,
        /// The error from rustls.
        cause: rustls::Error,
    },

    /// The CAs in a file cannot be used to verify clients.
    #[error("{path}: {cause}")]
    InvalidClientCa {
        /// The file.
        path: PathBuf,
        /// The error from rustls.
        cause: VerifierBuilderError,
    },

    /// No CA file was given, and the system trusts no CAs.
    #[error("no trusted CAs were found on this system: {}", reason::CA_ADVICE)]
    NoSystemRoots,

    /// The node's certificate has expired or is not valid yet.
    #[error("{path} {reason}")]
    OutsideValidity {
        /// The file.
        path: PathBuf,
        /// Which of the two applies.
        reason: &'static str,
    },

    /// Others would reject the node's certificate.
    #[error("{path}: other nodes would reject this certificate: {}", .flaws.join(", and "))]
    Unacceptable {
        /// The file.
        path: PathBuf,
        /// What is wrong with the certificate.
        flaws: Vec<String>,
    },

    /// The file that a key of the node's configuration refers to is unusable.
    #[error("{key}: {cause}")]
    Setting {
        /// The configuration key, such as `tls.ca`.
        key: &'static str,
        /// What is wrong with the file.
        cause: Box<TlsError>,
    },

    /// The key for session tickets could not be generated.
    #[error("the system's random number generator failed")]
    Random,

    /// rustls rejected the configuration.
    #[error(transparent)]
    Rustls(#[from] rustls::Error),

    /// The threads that run handshakes could not be started.
    #[error(transparent)]
    Threads(#[from] ThreadsError),
}

/// Why the TLS handshake with a server or another node failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The server's address contains no valid host name.
    #[error(transparent)]
    InvalidName(#[from] InvalidDnsNameError),

    /// This node has no CAs with which to verify other nodes.
    #[error("tls.ca is not set")]
    MissingCa,

    /// The server responded with something other than TLS.
    #[error("the port does not speak TLS")]
    PlaintextPort,

    /// The connection to another node failed without a TLS error.
    #[error("the peer is not using TLS ({0})")]
    PlaintextPeer(io::Error),

    /// One side rejected the other, or the connection failed.
    #[error("{}", explain(.0))]
    Failed(io::Error),
}

fn explain(err: &io::Error) -> String {
    reason::for_client(err).unwrap_or_else(|| err.to_string())
}
