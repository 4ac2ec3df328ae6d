//! Each object of an archive is changed in each way. A restore then gives the right state, or names the object and a
//! point that can be restored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use kvorum_archive::{Archive, At, Config, Error, Fault, MemoryObjects};
use kvorum_base::ids::bytes_to_hex;
use kvorum_base::random::Random;

use crate::cluster::{Cluster, config, ready, restore, verify};

type Contents = BTreeMap<String, Bytes>;

/// It has two copies, merged segments and single ones.
fn archived(seed: u64) -> Cluster {
    let config = Config { copy_interval: Duration::from_secs(6), object_bytes: 2_000, ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(seed) }.start(1);
    cluster.work(8);
    assert_eq!(cluster.names("manifest").len(), 2);
    assert!(cluster.names("merged").len() > 1 && cluster.names("segments").len() > 1, "{:?}", cluster.names(""));
    cluster
}

fn open(contents: Contents) -> Archive {
    Archive::new(Arc::new(MemoryObjects::new(contents)), None)
}

/// Returns the faults that `verify` finds.
fn check(cluster: &Cluster, contents: Contents, changed: &[&String]) -> Vec<Fault> {
    let archive = open(contents);
    let last = cluster.check(At::Latest, None).expect("a sound archive");
    for at in [At::Latest, At::Revision(last.revision / 4), At::Revision(last.revision - 3)] {
        let wanted = cluster.check(at, None).expect("a sound archive");
        let chosen = ready(archive.choose(at, None)).map(|chosen| chosen.point);
        match chosen.and_then(|point| cluster.check_point(&archive, &point)) {
            Ok(state) => assert_eq!(state.revision, wanted.revision, "{changed:?}"),
            Err(Error::Object { error, last_good }) => {
                assert!(changed.contains(&&error.name), "{error} instead of {changed:?}");
                if let Some(point) = last_good {
                    let again = ready(archive.choose(At::Revision(point.revision), None)).expect("as promised").point;
                    cluster.check_point(&archive, &again).expect("as promised");
                }
            }
            Err(error) => panic!("{changed:?}: {error}"),
        }
    }
    let verified = verify(&archive, 1);
    assert!(verified.problems.iter().all(|problem| changed.contains(&&problem.name)), "{changed:?}: {verified:?}");
    verified.last.inspect(|point| drop(cluster.check_point(&archive, point).expect("as promised")));
    verified.problems.into_iter().map(|problem| problem.fault).collect()
}

fn with(cluster: &Cluster, name: &str, content: impl Into<Bytes>) -> Contents {
    let mut contents = cluster.objects.contents();
    contents.insert(name.to_owned(), content.into());
    contents
}

#[test]
#[ignore = "long"]
fn every_object_damaged() {
    let cluster = archived(1);
    let mut random = Random::new(1);
    for name in &cluster.names("/") {
        let content = cluster.objects.contents()[name].to_vec();
        let mut flipped = content.clone();
        let position = random.between(20, content.len() as u64) as usize;
        flipped[position] ^= 1 << random.below(8);
        for damaged in [flipped, content[..position].to_vec(), [&content[..], b"\n"].concat()] {
            let faults = check(&cluster, with(&cluster, name, damaged), &[name]);
            assert!(matches!(faults[..], [Fault::Damaged(_), ..]), "{name}: {faults:?}");
        }
        let newer = [b"kvorum-archive 2", &content[16..]].concat();
        assert_eq!(check(&cluster, with(&cluster, name, newer), &[name]), [Fault::Newer { format: 2 }]);
    }
}

#[test]
fn every_object_removed() {
    let cluster = archived(2);
    let newest_copy = cluster.names("manifest").remove(1);
    let head = cluster.names("segments").pop();
    for name in &cluster.names("/") {
        let mut contents = cluster.objects.contents();
        contents.remove(name);
        if Some(name) == head.as_ref() {
            // Nothing can show that it was ever written.
            let archive = open(contents);
            let point = ready(archive.choose(At::Latest, None)).expect("an earlier end").point;
            cluster.check_point(&archive, &point).expect("an earlier end");
            continue;
        }
        // Without its manifest, a later copy looks like one that is being written.
        let expected: &[Fault] = if *name == newest_copy { &[] } else { &[Fault::Missing] };
        assert_eq!(check(&cluster, contents, &[name]), expected, "{name}");
    }
}

#[test]
fn every_object_swapped_or_replaced_by_a_foreign_one() {
    let cluster = archived(3);
    let foreign = archived(4);
    let names = cluster.names("/");
    let original = cluster.objects.contents();
    for (name, next) in names.iter().zip(names.iter().cycle().skip(1)) {
        let mut swapped = with(&cluster, name, original[next].clone());
        swapped.insert(next.clone(), original[name].clone());
        assert_ne!(check(&cluster, swapped, &[name, next]), []);

        let kind = if name.ends_with("manifest") { "manifest" } else { &name[6..14] };
        let twin = foreign.names(name).pop().unwrap_or_else(|| foreign.names(kind).remove(0));
        let faults = check(&cluster, with(&cluster, name, foreign.objects.contents()[&twin].clone()), &[name]);
        assert!(faults.contains(&Fault::Foreign), "{name}: {faults:?}");
    }
}

/// Changes the content of an object of one frame, and gives it the right checksum.
fn forge(object: &[u8], change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut content = object.splitn(2, |byte| *byte == b'\n').nth(1).expect("two lines").to_vec();
    change(&mut content);
    let hash = bytes_to_hex(digest(&SHA256, &content).as_ref());
    [format!("kvorum-archive 1 {} {hash}\n", content.len()).into_bytes(), content].concat()
}

/// Nothing follows the last segment or a manifest that could show the change.
#[test]
fn forged_objects_with_right_checksums_cause_no_panic() {
    let cluster = archived(5);
    let mut random = Random::new(5);
    let numbers = ["0", "1", "-1", "9223372036854775807", "18446744073709551615"];
    let mut refused = 0;
    for round in 0..150 {
        let name = cluster.names(if round % 3 == 0 { "manifest" } else { "segments" }).pop().expect("an object");
        let forged = forge(&cluster.objects.contents()[&name], |content| {
            let header = content.iter().position(|byte| *byte == b'\n').expect("a header");
            if round % 3 == 2 {
                let position = random.between(header as u64 + 1, content.len() as u64) as usize;
                return content[position] = random.number() as u8;
            }
            let starts: Vec<usize> =
                (1..header).filter(|at| content[at - 1] == b':' && content[*at].is_ascii_digit()).collect();
            let start = *random.pick(&starts).expect("a number");
            let length = content[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            content.splice(start..start + length, random.pick(&numbers).expect("a number").bytes());
        });
        let archive = open(with(&cluster, &name, forged));
        let restored = ready(archive.choose(At::Latest, None)).and_then(|chosen| restore(&archive, &chosen.point));
        refused += usize::from(restored.inspect_err(|error| drop(error.to_string())).is_err());
        ready(archive.prune(1, cluster.now(), false)).expect("the store answers");
    }
    assert!(refused > 20, "{refused}");
}

#[test]
fn verify_compares_keys_leases_and_users_with_the_recorded_hashes() {
    let config = Config { hash_interval: Duration::from_secs(5), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(6) }.start(1);
    cluster.work(2);
    cluster.run(4_000);
    let verified = verify(&cluster.archive(), 1);
    assert_eq!(verified.compared.map(|point| point.revision), Some(cluster.current().revision));
    let head = cluster.names("segments").pop().expect("a segment");
    for what in ["keys", "leases", "users"] {
        let forged = forge(&cluster.objects.contents()[&head], |content| {
            let field = format!("\"{what}\":\"");
            let position = content.windows(field.len()).position(|bytes| bytes == field.as_bytes()).expect("a hash");
            content[position + field.len()] = b'x';
        });
        let verified = verify(&open(with(&cluster, &head, forged)), 1);
        assert_eq!((verified.compared, &verified.problems[0].fault), (None, &Fault::Differs(what)));
    }
}
