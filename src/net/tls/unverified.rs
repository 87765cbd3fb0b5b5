//! TLS connections that skip verification of the server's certificate.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use super::{Connector, Duplex, TlsFiles, is_server_only};
use crate::dial;

/// Opens a TLS connection to `addr` without verifying the certificate. Only use this to identify
/// the node behind an address.
pub(crate) async fn connect_unverified(
    addr: &str,
    identity: &TlsFiles,
) -> io::Result<Box<dyn Duplex>> {
    let anonymous = TlsFiles::default();
    let is_unusable = identity.certificate.as_deref().is_some_and(is_server_only);
    let identity = if is_unusable { &anonymous } else { identity };

    let socket = dial::connect(addr).await?;
    let connector = Connector::unverified(identity).map_err(io::Error::other)?;
    connector.handshake(socket, addr).await.map_err(io::Error::other)
}

/// A verifier that accepts any certificate, as long as the server proves that it holds the key.
#[derive(Debug)]
pub(super) struct NoCertVerifier(pub(super) Arc<CryptoProvider>);

impl ServerCertVerifier for NoCertVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
