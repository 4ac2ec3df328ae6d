//! Opens a bucket in Google Cloud Storage, with application default credentials.

use object_store::gcp::GoogleCloudStorageBuilder;

use super::Store;
use super::error::OpenError;
use super::settings::{METADATA_SERVICE, RETRY, Settings};

const STORE: &str = "https://storage.googleapis.com";

/// The service at which `object_store` exchanges a user's refresh token for an access token. A service account needs no
/// such service, because it signs its own tokens.
const USER_TOKEN_SERVICE: &str = "https://accounts.google.com";

const VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

pub fn open(settings: &Settings<'_>) -> Result<Box<dyn Store>, OpenError> {
    let url = settings.endpoint(&[])?.unwrap_or_else(|| STORE.to_owned());
    let builder = GoogleCloudStorageBuilder::new().with_bucket_name(&settings.address.bucket).with_base_url(&url);

    let (builder, issuers) = match settings.file(VARIABLE, ".config/gcloud/application_default_credentials.json")? {
        Some((path, text)) => {
            // Check the file's type here, because the error of `object_store` for a wrong file could quote secret
            // content.
            let content: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
            let issuers = match content["type"].as_str() {
                Some("service_account") => Vec::new(),
                Some("authorized_user") => vec![USER_TOKEN_SERVICE.to_owned()],
                _ => return Err(OpenError::GoogleFileType(path)),
            };
            (builder.with_application_credentials(path.to_string_lossy()), issuers)
        }
        None => {
            let others = format!("set {VARIABLE} to the key file of a service account");
            settings.require_instance_credentials("Google Cloud Storage", &others)?;
            // `object_store` reads these variables itself, and tries the metadata service by host name and then by IP
            // address. The transport must allow both.
            let host = |name| settings.variable(name).map(|host| format!("http://{host}"));
            let named = host("GCE_METADATA_HOST").or_else(|| host("GCE_METADATA_ROOT"));
            let named = named.unwrap_or_else(|| "http://metadata.google.internal".to_owned());
            (builder, vec![named, host("GCE_METADATA_IP").unwrap_or_else(|| METADATA_SERVICE.to_owned())])
        }
    };

    let store = builder.with_retry(RETRY).with_http_connector(settings.transport(&url, &issuers, None)?).build();
    Ok(Box::new(store.map_err(|error| OpenError::UnusableCredentials { provider: "Google Cloud Storage", error })?))
}
