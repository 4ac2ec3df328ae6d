use bytes::Bytes;
use futures_util::future::join;
use kvorum_archive::objects::{Creation, ListRequest, Objects, StoreError};
use kvorum_testkit::s3::{BUCKET, S3, SECRET_KEY};
use kvorum_testkit::{Folder, run};

use crate::open;

const PART: &str = "000001/copies/000000000000-0123456789abcdef/000000";
const SECOND: &str = "000001/segments/000000000002";
const THIRD: &str = "000001/segments/000000000003";
const LATER: &str = "000002/segments/000000000000";

/// Two names to a page.
async fn list(objects: &dyn Objects, folder: &str, after: &str) -> Result<Vec<(String, u64)>, StoreError> {
    let mut listed = Vec::new();
    let mut token = None;
    loop {
        let page = objects.list(ListRequest { folder, after, token: token.as_deref(), count_max: 2 }).await?;
        listed.extend(page.objects.into_iter().map(|object| (object.name, object.size_bytes)));
        token = page.token;
        if token.is_none() {
            return Ok(listed);
        }
    }
}

/// What `Objects` promises.
async fn check_contract(objects: &dyn Objects) {
    let list = async |folder, after| list(objects, folder, after).await.unwrap();
    assert_eq!((list("", "").await, objects.read(SECOND).await), (Vec::new(), Ok(None)));
    let large: Bytes = (0..9_000_000_u32).map(|number| (number % 251) as u8).collect();
    for (name, content) in [(SECOND, "two".into()), (PART, large), (THIRD, Bytes::new()), (LATER, "1".into())] {
        assert_eq!(objects.create(name, content.clone()).await, Ok(Creation::Created));
        assert_eq!(objects.create(name, "other".into()).await, Ok(Creation::Exists));
        assert!(objects.read(name).await == Ok(Some(content)), "{name}");
    }
    let all = [(PART, 9_000_000), (SECOND, 3), (THIRD, 0), (LATER, 1)].map(|(name, size)| (name.to_owned(), size));
    assert_eq!(list("", "").await, all);
    assert_eq!(list("", "000000").await, all);
    assert_eq!(list("", "000001/z").await, all[3..]);
    assert_eq!(list("000001", "").await, all[..3]);
    assert_eq!(list("000001/segments", SECOND).await, all[2..3]);
    assert_eq!(list("000001/segments", "000001/segments/000000000001").await, all[1..3]);
    assert_eq!(list("00000", "").await, []);
    assert_eq!((objects.remove(SECOND).await, objects.remove(SECOND).await), (Ok(()), Ok(())));
    assert_eq!(list("000001/segments", "").await, all[2..3]);
    assert_eq!(objects.read(SECOND).await, Ok(None));
    assert_eq!(objects.create(SECOND, "again".into()).await, Ok(Creation::Created));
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
        assert_eq!(list(&*odd, "", "0").await.unwrap()[0].0, "1");

        let denied = open(&server.url("prod"), "wrong-secret");
        let missing = open(&server.url("prod").replace(BUCKET, "missing"), SECRET_KEY);
        for (error, expected) in [
            (denied.create("new", "1".into()).await.unwrap_err(), "(SignatureDoesNotMatch); check the credentials"),
            (denied.read("a/2").await.unwrap_err(), "(SignatureDoesNotMatch); check the credentials"),
            (list(&*denied, "", "").await.unwrap_err(), "(SignatureDoesNotMatch); check the credentials"),
            // SeaweedFS would create the bucket, if this user were allowed to.
            (missing.create("new", "1".into()).await.unwrap_err(), "(AccessDenied); check the credentials"),
            (missing.read("a/2").await.unwrap_err(), "the bucket does not exist"),
            (list(&*missing, "", "").await.unwrap_err(), "the bucket does not exist"),
        ] {
            assert!(error.text.contains(expected) && !error.text.contains("-secret"), "{error}");
        }
    });
}
