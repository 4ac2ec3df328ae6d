use bytes::Bytes;
use futures_util::future::join;
use kvorum_archive::objects::{Creation, Objects};
use kvorum_testkit::s3::{BUCKET, S3, SECRET_KEY};
use kvorum_testkit::{Folder, run};

use crate::open;

/// What `Objects` promises.
async fn check_contract(objects: &dyn Objects) {
    let list = async |folder| {
        let listed = objects.list(folder).await.unwrap();
        listed.iter().map(|object| format!("{} {}", object.name, object.size_bytes)).collect::<Vec<_>>().join(", ")
    };
    assert_eq!((list("").await, objects.read("a/2").await), (String::new(), Ok(None)));
    let large: Bytes = (0..9_000_000_u32).map(|number| (number % 251) as u8).collect();
    for (name, content) in [("a/2", "two".into()), ("a/10/x", large), ("a-b", Bytes::new()), ("ab/1", "1".into())] {
        assert_eq!(objects.create(name, content.clone()).await, Ok(Creation::Created));
        assert_eq!(objects.create(name, "other".into()).await, Ok(Creation::Exists));
        assert!(objects.read(name).await == Ok(Some(content)), "{name}");
    }
    assert_eq!(list("").await, "a-b 0, a/10/x 9000000, a/2 3, ab/1 1");
    assert_eq!(list("a").await, "a/10/x 9000000, a/2 3");
    assert_eq!(list("b").await, "");
    assert_eq!((objects.remove("a/2").await, objects.remove("a/2").await), (Ok(()), Ok(())));
    assert_eq!((list("a").await.as_str(), objects.read("a/2").await), ("a/10/x 9000000", Ok(None)));
    assert_eq!(objects.create("a/2", "again".into()).await, Ok(Creation::Created));
}

#[test]
fn a_folder_keeps_the_contract() {
    let folder = Folder::new();
    run(check_contract(&*open(&format!("file://{}", folder.file("archive")), "")));
}

/// One test, because the server needs seconds to start.
#[test]
#[ignore = "needs SeaweedFS"]
fn seaweedfs_keeps_the_contract_and_its_refusals_are_explained() {
    let Some(server) = S3::start() else { return };
    run(async {
        let rivals = [(); 2].map(|()| open(&server.url("prod-2"), SECRET_KEY));
        for name in ["1", "2", "3"] {
            let outcomes = join(rivals[0].create(name, "first".into()), rivals[1].create(name, "second".into())).await;
            let winner = match outcomes {
                (Ok(Creation::Created), Ok(Creation::Exists)) => "first",
                (Ok(Creation::Exists), Ok(Creation::Created)) => "second",
                other => panic!("not one winner: {other:?}"),
            };
            assert_eq!(rivals[0].read(name).await, Ok(Some(winner.into())));
        }
        // The objects of `prod-2` are not part of `prod`.
        check_contract(&*open(&server.url("prod"), SECRET_KEY)).await;
        let odd = open(&server.url("a b+ü/%25"), SECRET_KEY);
        assert_eq!(odd.create("1", "odd".into()).await, Ok(Creation::Created));
        assert_eq!(odd.list("").await.unwrap()[0].name, "1");

        let denied = open(&server.url("prod"), "wrong-secret");
        let missing = open(&server.url("prod").replace(BUCKET, "missing"), SECRET_KEY);
        for (error, expected) in [
            (denied.create("new", "1".into()).await.unwrap_err(), "(SignatureDoesNotMatch); check the credentials"),
            (denied.read("a/2").await.unwrap_err(), "(SignatureDoesNotMatch); check the credentials"),
            (denied.list("").await.unwrap_err(), "(SignatureDoesNotMatch); check the credentials"),
            // SeaweedFS would create the bucket, if this user were allowed to.
            (missing.create("new", "1".into()).await.unwrap_err(), "(AccessDenied); check the credentials"),
            (missing.read("a/2").await.unwrap_err(), "the bucket does not exist"),
            (missing.list("").await.unwrap_err(), "the bucket does not exist"),
        ] {
            assert!(error.0.contains(expected) && !error.0.contains("-secret"), "{error}");
        }
    });
}
