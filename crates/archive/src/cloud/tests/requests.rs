use std::time::Duration;

use object_store::client::{HttpRequestBody, HttpService as _};
use tokio::time::Instant;

use super::*;
use crate::cloud::transport::Transport;
use crate::objects::FailureKind;

#[test]
fn malformed_urls_are_refused_without_repeating_them() {
    let network = FakeNetwork::new(|_, _| Answer::Silence);
    for (url, expected) in [
        ("s3://", "the bucket must be a name"),
        ("s3://host:9000/SECRET", "s3://BUCKET/PREFIX?endpoint="),
        ("s3://id:a/SECRET@b", "must not hold credentials"),
        ("s3://b?endpoint=http://id:SECRET%40host", "without a user"),
        ("s3://b/a//b", "a part of the prefix is empty"),
        ("s3://b/../a", "a part of the prefix"),
        ("s3://b?region=a&SECRET", "option 2 of the URL is unknown"),
        ("az://c?sig=SECRET", "az:// has endpoint, ca-file and account"),
        ("gs://b?region=a", "option 1 of the URL is unknown"),
        ("s3://b?region=a&region=b", "region twice"),
        ("s3://b?region=a/b", "the region must be a name"),
        ("s3://b?endpoint=host:9000", "must be a URL such as"),
        ("s3://b?endpoint=http://host:99999", "must be a URL such as"),
        ("s3://b?endpoint=http://999.1.1.1", "must be a URL such as"),
        ("s3://b?endpoint=http://a{b}", "must be a URL such as"),
        ("s3://b?addressing=SECRET", "addressing of the URL must be virtual or path"),
        ("s3://b?addressing=virtual&endpoint=http://127.0.0.1:9", "the endpoint needs a host name"),
        ("s3://b?ca-file=/nowhere/ca.pem", "the CA file /nowhere/ca.pem: No such file"),
    ] {
        assert_error(network.open(url, &KEYS, false), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn each_provider_is_asked_to_create_only_if_absent() {
    let azure = [("AZURE_STORAGE_KEY", "a2V5")];
    let folder = tempfile::tempdir().unwrap();
    let google = [("GOOGLE_APPLICATION_CREDENTIALS", &*credentials::service_account(folder.path()))];
    let config =
        kvorum_testkit::certificates::write(folder.path(), "config", "[default]\ns3 =\n addressing_style = virtual");
    let profile = [KEYS[0], KEYS[1], ("AWS_CONFIG_FILE", config.to_str().unwrap())];
    let absent = "if-none-match: *";
    for (url, variables, start, condition, taken) in [
        ("s3://b/p/?region=r", &KEYS[..], "https://b.s3.r.amazonaws.com:443/p/x/1", absent, (412, "")),
        ("s3://b.c?region=cn-1", &KEYS, "https://s3.cn-1.amazonaws.com.cn:443/b.c/x/1", absent, (412, "")),
        ("s3://b/ü %3F?endpoint=http://[::2]:9/s3/", &KEYS, "http://[::2]:9/s3/b/%C3%BC%20%3F/x/1", absent, (304, "")),
        ("s3://b?addressing=virtual&endpoint=http://s.test:9", &KEYS, "http://b.s.test:9/x/1", absent, (412, "")),
        ("s3://b?addressing=virtual&endpoint=http://b.s.test", &KEYS, "http://b.s.test:80/x/1", absent, (412, "")),
        ("s3://b?addressing=path&region=r", &KEYS, "https://s3.r.amazonaws.com:443/b/x/1", absent, (412, "")),
        ("s3://b?endpoint=http://s.test", &profile, "http://b.s.test:80/x/1", absent, (412, "")),
        ("gs://b/p", &google, "https://storage.googleapis.com:443/b/p%2Fx%2F1", "generation-match: 0", (412, "")),
        (
            "az://c/p?account=a",
            &azure,
            "https://a.blob.core.windows.net:443/c/p/x/1",
            absent,
            (409, "BlobAlreadyExists"),
        ),
    ] {
        let network =
            FakeNetwork::new(move |number, _| if number == 0 { page(200, "") } else { refusal(taken.0, taken.1) });
        let bucket = network.open(url, variables, false).unwrap();
        assert_eq!(bucket.create("x/1", "one".into()).await, Ok(Creation::Created), "{url}");
        assert_eq!(bucket.create("x/1", "two".into()).await, Ok(Creation::Exists), "{url}");
        let request = &network.requests.lock()[0];
        assert!(request.starts_with(&format!("PUT {start}\n")), "{request}");
        assert!(request.contains(condition) && request.contains("\nhost: ") && request.ends_with("\none"), "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_stores_word_for_it_means_that_an_object_is_absent() {
    for code in ["NoSuchKey", "BlobNotFound"] {
        let bucket = FakeNetwork::new(move |_, _| refusal(404, code)).s3();
        assert_eq!((bucket.read("a").await, bucket.remove("a").await), (Ok(None), Ok(())));
    }
    for (status, code, expected) in [
        (404, "NoSuchBucket", "http://store.test:80 answered 404 Not Found (NoSuchBucket); the bucket does not exist"),
        (404, "ContainerNotFound", "the bucket does not exist"),
        (404, "no code: SECRET", "answered 404 Not Found; check the endpoint"),
        (403, "SignatureDoesNotMatch", "(SignatureDoesNotMatch); check the credentials"),
        (403, "RequestTimeTooSkewed", "set the clock"),
        (400, "ExpiredToken", "the credentials have expired"),
        (409, "ConditionalRequestConflict", "answered 409 Conflict"),
        (501, "NotImplemented", "the store must support conditional writes"),
        (403, "SecondLevelDomainForbidden", "addressing=virtual"),
        (503, "SlowDown", "answered 503 Service Unavailable (SlowDown)"),
    ] {
        let bucket = FakeNetwork::new(move |_, _| refusal(status, code)).s3();
        assert_error(bucket.create("a", "1".into()).await, expected);
        assert_error(bucket.read("a").await, expected);
        assert_error(bucket.list(below("")).await, expected);
        assert_error(bucket.remove("a").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_redirect_is_not_followed_and_names_the_region() {
    let network = FakeNetwork::new(|_, _| {
        let moved = Response::builder().status(301).header("location", "http://other.test/");
        Answer::Response(moved.header("x-amz-bucket-region", "eu-west-1").body("".into()).unwrap())
    });
    assert_error(network.s3().read("a").await, "add ?region=eu-west-1 to the URL");
    assert_eq!(*network.dialed.lock(), ["http://store.test:80"]);
}

#[tokio::test(start_paused = true)]
async fn an_origin_that_was_not_configured_is_not_dialed() {
    let network = FakeNetwork::new(|_, _| page(200, ""));
    let transport = Transport::new(("https://store.test", None), (&[], None), Arc::new(network.clone())).unwrap();
    let get = async |url| transport.call(Request::get(url).body(HttpRequestBody::empty()).unwrap()).await;
    for url in ["https://other.test/?SECRET", "http://store.test:443/", "https://store.test:444/", "/"] {
        assert_error(get(url).await, "which was not configured");
    }
    assert!(get("https://STORE.test:443/a").await.is_ok());
    assert_eq!(*network.dialed.lock(), ["https://store.test:443"]);
}

#[tokio::test(start_paused = true)]
async fn single_failures_are_hidden_and_connections_are_reused_while_fresh() {
    let network = FakeNetwork::new(|number, _| match number {
        0 => refusal(500, "InternalError"),
        1 => Answer::HangUp,
        2 => refusal(409, "ConditionalRequestConflict"),
        _ => page(200, "content"),
    });
    let bucket = network.s3();
    assert_eq!(bucket.create("a", "1".into()).await, Ok(Creation::Created));
    for (pause_seconds, connections) in [(0, 4), (14, 4), (14, 4), (16, 5)] {
        tokio::time::sleep(Duration::from_secs(pause_seconds)).await;
        assert_eq!(bucket.read("a").await, Ok(Some("content".into())));
        assert_eq!(network.dialed.lock().len(), connections);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_store_fails_in_a_time_that_grows_with_the_upload() {
    let bucket = FakeNetwork::new(|_, _| Answer::Silence).s3();
    for (bytes, seconds) in [(1, 20), (1_000_000, 30)] {
        let began = Instant::now();
        assert_error(
            bucket.create("a", vec![0; bytes].into()).await,
            "cannot create a: http://store.test:80 did not answer",
        );
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

/// Sends these bytes, and then one more every 10 seconds.
struct Trickle(&'static str);

impl Dial for Trickle {
    fn dial<'a>(&'a self, _origin: &'a Origin, _trust: &'a Trust) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        let mut next = self.0;
        tokio::spawn(async move {
            theirs.read_u8().await.unwrap();
            while theirs.write_all(std::mem::replace(&mut next, "x").as_bytes()).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(10)).await;
            }
        });
        Box::pin(async { if self.0.is_empty() { std::future::pending().await } else { Ok(Box::new(ours) as _) } })
    }
}

#[tokio::test(start_paused = true)]
async fn answers_are_bounded_in_time_and_size() {
    for (start, expected, seconds) in [
        ("", "cannot connect to http://store.test:80: timed out", 10),
        ("HTTP/1.1 200 OK\r\ncontent-length: 1000\r\n\r\n", "did not answer in time", 20),
        ("HTTP/1.1 200 OK\r\ncontent-length: 268435457\r\n\r\n", "more than 268435456 bytes", 0),
        ("HTTP/1.1 403 No\r\ncontent-length: 1048577\r\n\r\n", "more than 1048576 bytes", 0),
    ] {
        let address = Address::parse("s3", "b?endpoint=http://store.test").unwrap();
        let variables = KEYS.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let bucket = Bucket::open_with(&address, &Access { variables, ..Access::default() }, Arc::new(Trickle(start)));
        let began = Instant::now();
        assert_error(bucket.unwrap().read("a").await, expected);
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_has_its_names_without_the_prefix_and_without_keys_that_are_no_paths() {
    let network = FakeNetwork::new(|_, _| {
        let keys = ["p/", "p/a//b", "p/a/../b", "p/a&#x1;", "p/a&#10;", "p/a/1/", "p/b&#39;", "p/a/1"];
        let time = "<LastModified>2020-01-01T00:00:00Z</LastModified>";
        let contents = keys.map(|key| format!("<Contents><Key>{key}</Key><Size>7</Size>{time}</Contents>")).concat();
        page(
            200,
            &format!("<ListBucketResult>{contents}<NextContinuationToken>2</NextContinuationToken></ListBucketResult>"),
        )
    });
    let objects = ["a/1", "b'"].map(|name| Listed { name: name.to_owned(), size_bytes: 7 }).into();
    let first = ListRequest { after: "a", ..below("") };
    assert_eq!(network.s3().list(first).await, Ok(Page { objects, token: Some("2".to_owned()) }));
    network.s3().list(ListRequest { token: Some("2"), ..first }).await.unwrap();
    let requests = network.requests.lock();
    assert!(requests[0].contains("prefix=p%2F&start-after=p%2Fa&max-keys=1000"), "{requests:?}");
    assert!(requests[1].contains("continuation-token=2"), "{requests:?}");
}

/// A bucket with Object Lock refuses an upload without one.
#[tokio::test(start_paused = true)]
async fn uploads_to_any_endpoint_have_a_checksum() {
    for (option, has_checksum) in [("", true), ("&checksum=none", false)] {
        let network = FakeNetwork::new(|_, _| page(200, ""));
        let bucket = network.open(&format!("s3://b?endpoint=http://store.test{option}"), &KEYS, false).unwrap();
        bucket.create("a", "1".into()).await.unwrap();
        assert_eq!(network.requests.lock()[0].contains("\nx-amz-checksum-sha256: "), has_checksum);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_says_whether_waiting_may_help() {
    let cases: [(fn() -> Answer, FailureKind); 7] = [
        (|| refusal(503, "SlowDown"), FailureKind::Busy),
        (|| refusal(429, "TooManyRequests"), FailureKind::Busy),
        (|| refusal(400, "RequestTimeout"), FailureKind::Busy),
        (|| Answer::HangUp, FailureKind::Unreachable),
        (|| Answer::Silence, FailureKind::Unreachable),
        (|| refusal(403, "AccessDenied"), FailureKind::Refused),
        (|| refusal(501, "NotImplemented"), FailureKind::Refused),
    ];
    for (answer, kind) in cases {
        let bucket = FakeNetwork::new(move |_, _| answer()).s3();
        assert_eq!(bucket.read("a").await.unwrap_err().kind, kind);
        assert_eq!(bucket.list(below("")).await.unwrap_err().kind, kind);
    }
}
