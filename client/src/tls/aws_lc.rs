//! The default TLS: AWS-LC for cryptography, and the same rules as Go for which certificates are accepted.

use std::sync::Arc;

use kvorum_net::certificate::Purpose;
use kvorum_net::identity::{IdentityError, certified_key};
use kvorum_net::trust::{self, AcceptAnyCertificate, ServerVerifier, Trusted};
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, ClientConfig};

use super::{Tls, tls_error};
use crate::error::Error;

impl Tls {
    pub(super) fn aws_lc_config(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| tls_error("protocol versions", &error))?;
        let verifier: Arc<dyn ServerCertVerifier> = if self.insecure_skip_verify {
            Arc::new(AcceptAnyCertificate)
        } else {
            Arc::new(ServerVerifier(self.trusted()?))
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);

        let Some((certificate, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let certificate_pem = certificate.read("the client certificate")?;
        let key_pem = key.read("the client key")?;
        let identity = certified_key(&certificate_pem, &key_pem).map_err(|error| match error {
            IdentityError::Certificate(_) => certificate.tls_error("the client certificate", &error),
            IdentityError::Key(_) => key.tls_error("the client key", &error),
            IdentityError::Mismatch { .. } => certificate.tls_error("the client certificate and its key", &error),
        })?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
    }

    fn trusted(&self) -> Result<Trusted, Error> {
        match &self.authorities {
            Some(source) => {
                Trusted::from_pem(&source.read("the CA")?).map_err(|error| source.tls_error("the CA", &error))
            }
            None => match Trusted::system() {
                none if none.is_empty() => {
                    Err(tls_error("no certificate authority", &"neither given nor found in the system"))
                }
                trusted => Ok(trusted),
            },
        }
    }
}

/// Why a server's certificate was refused, including Go's error text. None if the text of rustls says enough.
pub fn explain(refusal: &CertificateError) -> Option<String> {
    let text = trust::explain(refusal, Purpose::Server, "--certs-dir, --cacert or `Tls::ca_file`")?;
    let summary = match refusal {
        CertificateError::UnknownIssuer => "UnknownIssuer; ",
        CertificateError::NotValidForNameContext { .. } => "certificate not valid for name; ",
        CertificateError::ExpiredContext { .. } => "certificate expired; ",
        _ => "",
    };
    Some(format!("invalid peer certificate: {summary}{text}"))
}
