//! Opens a container in Azure Blob Storage, with the environment variables that Microsoft's tools use.

use object_store::azure::{AzureAccessKey, AzureConfigKey as Key, MicrosoftAzureBuilder, authority_hosts};

use super::Store;
use super::address::{endpoint, name};
use super::error::{InvalidSetting, OpenError};
use super::settings::{METADATA_SERVICE, RETRY, Settings, secret};

pub fn open(settings: &Settings<'_>) -> Result<Box<dyn Store>, OpenError> {
    let account = match settings.address.account.clone() {
        Some(account) => account,
        None => settings
            .checked(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"], name)?
            .ok_or(OpenError::NoAzureAccount)?,
    };
    let url = match settings.endpoint(&[])? {
        Some(url) => url,
        None => endpoint("the host of the account", &format!("https://{account}.blob.core.windows.net"))?,
    };

    let (credentials, issuer) = credentials(settings)?;
    let transport = settings.transport(&url, issuer.as_slice(), None)?;
    let builder = MicrosoftAzureBuilder::new().with_account(account).with_container_name(&settings.address.bucket);
    let builder = credentials.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
    let store = builder.with_endpoint(url).with_retry(RETRY).with_http_connector(transport).build();
    Ok(Box::new(store.map_err(|error| OpenError::UnusableCredentials { provider: "Azure", error })?))
}

/// The credential settings, and the URL of the service that issues tokens for them, if tokens are needed.
type Credentials = (Vec<(Key, String)>, Option<String>);

fn credentials(settings: &Settings<'_>) -> Result<Credentials, OpenError> {
    if let Some(key) = settings.checked(&["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"], secret)? {
        AzureAccessKey::try_new(&key).map_err(|_| InvalidSetting::Base64("the key of the Azure storage account"))?;
        return Ok((vec![(Key::AccessKey, key)], None));
    }
    if let Some(token) = settings.checked(&["AZURE_STORAGE_SAS_TOKEN"], secret)? {
        return Ok((vec![(Key::SasKey, token)], None));
    }

    let client = settings.checked(&["AZURE_CLIENT_ID"], name)?.map(|id| (Key::ClientId, id));
    if let Some(value) = settings.variable("AZURE_CLIENT_SECRET") {
        return application(settings, client, Key::ClientSecret, "AZURE_CLIENT_SECRET", value);
    }

    let others = "set AZURE_STORAGE_KEY, or AZURE_STORAGE_SAS_TOKEN, or AZURE_CLIENT_ID, AZURE_CLIENT_SECRET and \
                  AZURE_TENANT_ID";
    settings.require_instance_credentials("Azure", others)?;
    if let Some(file) = settings.variable("AZURE_FEDERATED_TOKEN_FILE") {
        return application(settings, client, Key::FederatedTokenFile, "AZURE_FEDERATED_TOKEN_FILE", file);
    }

    let url = settings.checked(&["IDENTITY_ENDPOINT"], endpoint)?;
    let url = url.unwrap_or_else(|| format!("{METADATA_SERVICE}/metadata/identity/oauth2/token"));
    Ok((client.into_iter().chain([(Key::MsiEndpoint, url.clone())]).collect(), Some(url)))
}

/// Builds the credentials of a registered application. The application authenticates with `value`, read from
/// `variable`: a client secret or the path of a federated token, as `proof` says.
fn application(
    settings: &Settings<'_>,
    client: Option<(Key, String)>,
    proof: Key,
    variable: &'static str,
    value: &str,
) -> Result<Credentials, OpenError> {
    let (Some(client), Some(tenant)) = (client, settings.checked(&["AZURE_TENANT_ID"], name)?) else {
        return Err(OpenError::MissingVariable { given: variable, needed: "AZURE_CLIENT_ID and AZURE_TENANT_ID" });
    };
    let url = settings.checked(&["AZURE_AUTHORITY_HOST"], endpoint)?;
    let url = url.unwrap_or_else(|| authority_hosts::AZURE_PUBLIC_CLOUD.to_owned());
    let authority = (Key::AuthorityHost, url.clone());
    Ok((vec![client, (Key::AuthorityId, tenant), authority, (proof, value.to_owned())], Some(url)))
}
