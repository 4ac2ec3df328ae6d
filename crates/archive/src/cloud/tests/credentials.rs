use std::path::Path;

use kvorum_testkit::certificates::write;
use kvorum_testkit::process::is_in_environment;
use serde_json::json;

use super::*;

const AWS_ROLE: &str =
    r#"{"AccessKeyId": "ISSUED", "SecretAccessKey": "s", "Token": "t", "Expiration": "2999-01-01T00:00:00Z"}"#;
const AWS_WEB_IDENTITY: &str = "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>ISSUED</AccessKeyId>\
    <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>\
    </Credentials></AssumeRoleWithWebIdentityResult></R>";
const TOKEN: &str = r#"{"access_token": "ISSUED", "expires_in": 3600, "expires_on": "9999999999"}"#;

fn file(folder: &Path, name: &str, content: &str) -> String {
    write(folder, name, content).to_str().unwrap().to_owned()
}

pub fn service_account(folder: &Path) -> String {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap().serialize_pem();
    let account =
        json!({"type": "service_account", "private_key": key, "private_key_id": "1", "client_email": "a@b.test"});
    file(folder, "account.json", &account.to_string())
}

/// The store is `store.test`; any other host issues credentials.
fn cloud() -> FakeNetwork {
    FakeNetwork::new(|_, request| match request.lines().next().unwrap() {
        line if line.contains("store.test") => page(200, ""),
        line if line.ends_with("/api/token") || line.ends_with("credentials/") => page(200, "name"),
        line if line.contains("AssumeRoleWithWebIdentity") => page(200, AWS_WEB_IDENTITY),
        line if line.contains("credentials") => page(200, AWS_ROLE),
        _ => page(200, TOKEN),
    })
}

/// Writes an object, and returns the origins that were dialed and the request to the store.
async fn write_with(scheme: &str, variables: &[(&str, &str)], instance_credentials: bool) -> (Vec<String>, String) {
    let network = cloud();
    let variables = [variables, &[("AZURE_STORAGE_ACCOUNT", "a")]].concat();
    let bucket = network.open(&format!("{scheme}://b?endpoint=https://store.test"), &variables, instance_credentials);
    assert!(network.dialed.lock().is_empty(), "opening contacts nothing");
    assert_eq!(bucket.unwrap().create("a", "1".into()).await, Ok(Creation::Created), "{variables:?}");
    (network.dialed.lock().clone(), network.requests.lock().pop().unwrap())
}

#[tokio::test(start_paused = true)]
async fn credentials_of_the_instance_need_the_option() {
    // For Google, the library looks at the variables and the home folder of the process.
    if !is_in_environment(&[]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let token = &*file(folder.path(), "token", "t");
    let pod = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent.test/v1/credentials"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
    ];
    let web = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token),
        ("AWS_ROLE_ARN", "r"),
        ("AWS_ENDPOINT_URL", "https://all.test"),
        ("AWS_ENDPOINT_URL_STS", "https://sts.test"),
    ];
    let federated = [("AZURE_FEDERATED_TOKEN_FILE", token), ("AZURE_CLIENT_ID", "c"), ("AZURE_TENANT_ID", "t")];
    let cases: [(&str, &[(&str, &str)], &str); 10] = [
        ("s3", &[], "http://169.254.169.254:80"),
        ("s3", &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/1")], "http://169.254.170.2:80"),
        ("s3", &pod, "http://agent.test:80"),
        ("s3", &web[..2], "https://sts.us-east-1.amazonaws.com:443"),
        ("s3", &web[..3], "https://all.test:443"),
        ("s3", &web, "https://sts.test:443"),
        ("gs", &[], "http://metadata.google.internal:80"),
        ("az", &[], "http://169.254.169.254:80"),
        ("az", &[("IDENTITY_ENDPOINT", "http://agent.test:1/msi")], "http://agent.test:1"),
        ("az", &federated, "https://login.microsoftonline.com:443"),
    ];
    for (scheme, variables, issuer) in cases {
        let with_account = [variables, &[("AZURE_STORAGE_ACCOUNT", "a")]].concat();
        assert_error(cloud().open(&format!("{scheme}://b"), &with_account, false), "--archive-instance-credentials");
        let (dialed, request) = write_with(scheme, variables, true).await;
        assert_eq!(dialed, [issuer, "https://store.test:443"]);
        assert!(request.contains("ISSUED"), "{request}");

        let refusing = FakeNetwork::new(|_, _| refusal(404, "NoSuchKey"));
        let bucket = refusing.open(&format!("{scheme}://b?endpoint=https://store.test"), &with_account, true).unwrap();
        assert_error(bucket.read("a").await, "it issues the credentials");
    }
}

#[tokio::test(start_paused = true)]
async fn given_credentials_win_and_contact_only_what_they_need() {
    let folder = tempfile::tempdir().unwrap();
    let home = ("HOME", folder.path().to_str().unwrap());
    std::fs::create_dir(folder.path().join(".aws")).unwrap();
    let keys = "# [default]\n[default]\r\naws_access_key_id=USUAL\r\naws_secret_access_key = s=\r\n[other]\n\
        AWS_ACCESS_KEY_ID = OTHER\naws_secret_access_key = s\naws_session_token = SESSION\n";
    file(folder.path(), ".aws/credentials", keys);
    file(
        folder.path(),
        ".aws/config",
        "[profile other]\ns3 =\n  aws_access_key_id = no\nregion = north\nsts =\n  region = no\n",
    );
    let account = service_account(folder.path());
    let user = json!({"type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "r"});
    let user = file(folder.path(), "user.json", &user.to_string());
    let application = [("AZURE_CLIENT_SECRET", "s"), ("AZURE_CLIENT_ID", "c"), ("AZURE_TENANT_ID", "t")];
    let cases: [(&str, &[(&str, &str)], &[&str], Option<&str>); 8] = [
        ("s3", &[home, ("AWS_ACCESS_KEY_ID", "ID\n"), KEYS[1], ("AWS_REGION", "south")], &["=ID/", "/south/"], None),
        ("s3", &[home, ("AWS_ACCESS_KEY_ID", "")], &["=USUAL/", "/us-east-1/"], None),
        ("s3", &[home, ("AWS_PROFILE", "other")], &["=OTHER/", "/north/", "token: SESSION"], None),
        ("gs", &[("GOOGLE_APPLICATION_CREDENTIALS", &account)], &["Bearer ey"], None),
        (
            "gs",
            &[("GOOGLE_APPLICATION_CREDENTIALS", &user)],
            &["Bearer ISSUED"],
            Some("https://accounts.google.com:443"),
        ),
        ("az", &[("AZURE_STORAGE_KEY", "a2V5")], &["SharedKey a:"], None),
        ("az", &[("AZURE_STORAGE_SAS_TOKEN", "?sv=1&sig=a%2Bb")], &["sig=a%2Bb"], None),
        ("az", &application, &["Bearer ISSUED"], Some("https://login.microsoftonline.com:443")),
    ];
    for (scheme, variables, parts, issuer) in cases {
        for instance_credentials in [false, true] {
            let (dialed, request) = write_with(scheme, variables, instance_credentials).await;
            assert_eq!(dialed, issuer.into_iter().chain(["https://store.test:443"]).collect::<Vec<_>>());
            assert!(parts.iter().all(|part| request.contains(part)), "{parts:?} in {request}");
        }
    }
}

#[test]
fn unusable_credentials_are_an_error_at_once_and_are_not_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let quoted = file(folder.path(), "quoted.json", r#""{\"private_key\": \"SECRET\"}""#);
    let account =
        json!({"type": "service_account", "private_key": "SECRET", "private_key_id": "1", "client_email": "a"});
    let account = file(folder.path(), "account.json", &account.to_string());
    let cases: [(&str, &[(&str, &str)], &str); 13] = [
        ("s3://b", &KEYS[1..], "only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        ("s3://b", &[KEYS[0], KEYS[1], ("AWS_SESSION_TOKEN", "SECRET\n1")], "AWS_SESSION_TOKEN has a space"),
        ("s3://b", &[("AWS_PROFILE", "typo")], "the profile \"typo\" of AWS_PROFILE has no aws_access_key_id"),
        (
            "s3://b",
            &[("AWS_SHARED_CREDENTIALS_FILE", "/nowhere")],
            "that AWS_SHARED_CREDENTIALS_FILE names: No such file",
        ),
        ("s3://b", &[KEYS[0], KEYS[1], ("AWS_ENDPOINT_URL", "http://a:SECRET@b")], "AWS_ENDPOINT_URL must be a URL"),
        ("s3://b", &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "@SECRET")], "must be the path of a URL"),
        ("s3://b", &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent.test")], "needs AWS_CONTAINER_AUTH"),
        ("gs://b", &[("GOOGLE_APPLICATION_CREDENTIALS", "{\"private_key\": \"SECRET\"}")], "cannot read the file"),
        ("gs://b", &[("GOOGLE_APPLICATION_CREDENTIALS", &quoted)], "is no JSON file of the type service_account"),
        ("gs://b", &[("GOOGLE_APPLICATION_CREDENTIALS", &account)], "Google Cloud Storage are unusable"),
        ("az://c", &[], "add ?account=NAME"),
        ("az://c?account=a", &[("AZURE_STORAGE_KEY", "SECRET!")], "is not base64"),
        ("az://c?account=a", &[("AZURE_CLIENT_SECRET", "SECRET")], "needs AZURE_CLIENT_ID and AZURE_TENANT_ID"),
    ];
    for (url, variables, expected) in cases {
        assert_error(cloud().open(url, variables, true), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_signature_in_the_query_is_in_no_error() {
    for answer in
        [|_, _: &str| Answer::HangUp, |_, _: &str| refusal(403, "AuthenticationFailed"), |_, _: &str| page(200, "<")]
    {
        let variables = [("AZURE_STORAGE_SAS_TOKEN", "sig=SECRET")];
        let bucket = FakeNetwork::new(answer).open("az://c?account=a", &variables, false).unwrap();
        assert_error(bucket.list(below("x")).await, "cannot list x: ");
        assert_error(bucket.remove("x").await, "cannot remove x: ");
    }
}
