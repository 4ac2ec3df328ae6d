//! Opens a bucket in S3 or an S3-compatible server. Variables and files have the same precedence as in Amazon's tools.

use std::collections::BTreeMap;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};

use super::Store;
use super::address::{endpoint, name};
use super::error::{InvalidSetting, OpenError};
use super::settings::{METADATA_SERVICE, RETRY, Settings, secret};

/// The service from which an ECS task gets its credentials.
const CONTAINER_SERVICE: &str = "http://169.254.170.2";

pub fn open(settings: &Settings<'_>) -> Result<Box<dyn Store>, OpenError> {
    let profile = profile(settings)?;
    let region = match settings.address.region.clone() {
        Some(region) => region,
        None => match settings.checked(&["AWS_REGION", "AWS_DEFAULT_REGION"], name)? {
            Some(region) => region,
            None => name("the region of the AWS profile", profile.get("region").map_or("us-east-1", String::as_str))?,
        },
    };

    // As in Amazon's tools, an endpoint setting that names no service applies to all services: S3 and STS.
    let common = match settings.checked(&["AWS_ENDPOINT_URL"], endpoint) {
        Ok(None) => profile.get("endpoint_url").map(|url| endpoint("endpoint_url of the AWS profile", url)).transpose(),
        given => given,
    };
    let own_server =
        settings.endpoint(&["AWS_ENDPOINT_URL_S3"])?.map_or_else(|| common.clone(), |url| Ok(Some(url)))?;

    let address = settings.address;
    let bucket = &address.bucket;
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    let is_virtual =
        address.is_virtual.unwrap_or_else(|| match profile.get("s3.addressing_style").map(String::as_str) {
            Some("virtual") => true,
            Some("path") => false,
            // Use the path style for a bucket name with dots: Amazon's certificates would not cover its host name.
            _ => {
                own_server.is_none() && bucket.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
            }
        });
    let server = own_server.map_or_else(|| endpoint("the host of S3", &format!("https://s3.{region}.{domain}")), Ok)?;
    let url = if is_virtual { with_bucket(&server, bucket).ok_or(OpenError::NoVirtualHost)? } else { server };

    // Disable bulk deletes, because not every S3-compatible server supports them.
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(&region)
        .with_virtual_hosted_style_request(is_virtual)
        .with_disable_bulk_delete(true);
    // A bucket with Object Lock requires a checksum on uploads.
    if address.has_checksum != Some(false) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    let (credentials, issuers) = match keys(settings, &profile)? {
        Some(keys) => (keys, Vec::new()),
        None => {
            let token_service = common?.unwrap_or_else(|| format!("https://sts.{region}.{domain}"));
            role(settings, &token_service).map(|(role, issuer)| (role, vec![issuer]))?
        }
    };

    let transport = settings.transport(&url, &issuers, Some("AWS_CA_BUNDLE"))?;
    let builder = credentials.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
    let store = builder.with_endpoint(url).with_retry(RETRY).with_http_connector(transport).build();
    Ok(Box::new(store.map_err(OpenError::Library)?))
}

/// Prefixes the host name in the server's URL with the bucket's name, unless the host name already begins with it.
fn with_bucket(server: &str, bucket: &str) -> Option<String> {
    let (scheme, rest) = server.split_once("://")?;
    let rest = rest.strip_prefix(&format!("{bucket}.")).unwrap_or(rest);
    endpoint("the host of the bucket", &format!("{scheme}://{bucket}.{rest}")).ok()
}

type Profile = BTreeMap<String, String>;
type Credentials = Vec<(Key, String)>;

/// Finds an access key in the environment variables, or else in the AWS profile.
fn keys(settings: &Settings<'_>, profile: &Profile) -> Result<Option<Credentials>, OpenError> {
    const VARIABLES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    const ENTRIES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
    let from_variables = VARIABLES.map(|name| settings.variable(name));
    let from_profile = ENTRIES.map(|name| profile.get(name).map(String::as_str));

    for (names, values) in [(VARIABLES, from_variables), (ENTRIES, from_profile)] {
        match values {
            [None, None, _] => {}
            [Some(_), Some(_), _] => {
                let keys = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token].into_iter().zip(names).zip(values);
                let given =
                    keys.filter_map(|((key, name), value)| Some(secret(name, value?).map(|value| (key, value))));
                return Ok(Some(given.collect::<Result<_, _>>()?));
            }
            _ => return Err(OpenError::HalfOfKey(names[0], names[1])),
        }
    }

    // If the user named a profile, do not fall back to the instance's role, which is a different identity.
    match settings.variable("AWS_PROFILE") {
        Some(name) => Err(OpenError::ProfileWithoutKey(name.to_owned())),
        None => Ok(None),
    }
}

/// Selects the role of the pod, the container or the instance, in this order. Returns the role's configuration and the
/// URL of the service that issues its credentials.
fn role(settings: &Settings<'_>, token_service: &str) -> Result<(Credentials, String), OpenError> {
    let others = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them into ~/.aws/credentials";
    settings.require_instance_credentials("S3", others)?;

    let variable = |name| settings.variable(name).map(str::to_owned);
    if let (Some(file), Some(role)) = (variable("AWS_WEB_IDENTITY_TOKEN_FILE"), variable("AWS_ROLE_ARN")) {
        let url = settings.checked(&["AWS_ENDPOINT_URL_STS"], endpoint)?.unwrap_or_else(|| token_service.to_owned());
        let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "kvorum".to_owned());
        let role = [(Key::WebIdentityTokenFile, file), (Key::RoleArn, role), (Key::RoleSessionName, session)];
        return Ok(([&role[..], &[(Key::StsEndpoint, url.clone())]].concat(), url));
    }

    if let Some(path) = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
            return Err(InvalidSetting::UrlPath("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").into());
        }
        return Ok((vec![(Key::ContainerCredentialsRelativeUri, path)], CONTAINER_SERVICE.to_owned()));
    }

    if let Some(url) = settings.checked(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"], endpoint)? {
        let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").ok_or(OpenError::MissingVariable {
            given: "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            needed: "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        })?;
        let pod = vec![(Key::ContainerCredentialsFullUri, url.clone()), (Key::ContainerAuthorizationTokenFile, file)];
        return Ok((pod, url));
    }

    let url = settings.checked(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"], endpoint)?;
    let url = url.unwrap_or_else(|| METADATA_SERVICE.to_owned());
    Ok((vec![(Key::MetadataEndpoint, url.clone())], url))
}

/// Reads the settings of the selected AWS profile. The credentials file overrides the config file. A setting that is
/// indented below `s3 =` gets the key `s3.NAME`.
fn profile(settings: &Settings<'_>) -> Result<Profile, OpenError> {
    let name = settings.variable("AWS_PROFILE").unwrap_or("default");
    let mut entries = Profile::new();
    for (variable, usual) in [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")] {
        let text = settings.file(variable, usual)?.map(|(_, text)| text).unwrap_or_default();
        let mut is_chosen = false;
        let mut parent: Option<(usize, String)> = None;
        for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
            let indent = line.len() - line.trim_start().len();
            if let Some((section, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                is_chosen = section.trim().strip_prefix("profile ").unwrap_or(section).trim() == name;
                parent = None;
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_chosen) {
                let key = key.trim().to_ascii_lowercase();
                let value = value.trim().to_owned();
                match parent.as_ref().filter(|(parent_indent, _)| indent > *parent_indent) {
                    Some((_, parent)) => drop(entries.insert(format!("{parent}.{key}"), value)),
                    None if value.is_empty() => parent = Some((indent, key)),
                    None => {
                        parent = None;
                        entries.insert(key, value);
                    }
                }
            }
        }
    }
    Ok(entries)
}
