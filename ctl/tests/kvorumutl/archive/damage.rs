//! Damaged, missing, foreign and newer objects, wrong keys, and `archive prune`.

use std::fs;
use std::process::Command;
use std::time::SystemTime;

use kvorum_base::calendar::utc_text;
use kvorum_testkit::tools;
use kvorum_testkit::wait::{run, until_value};
use serde_json::Value;

use super::{Site, names_in};

/// The name of the first segment that reaches a revision.
fn segment_with(site: &Site, revision: i64) -> String {
    let folder = site.folder.path().join("archive/000001/segments");
    let reaches = |name: &String| {
        let bytes = fs::read(folder.join(name)).expect("a segment");
        let header = bytes.split(|&byte| byte == b'\n').nth(1).expect("a header");
        serde_json::from_slice::<Value>(header).expect("JSON")["end"]["revision"].as_i64() >= Some(revision)
    };
    format!("000001/segments/{}", names_in(&folder).into_iter().find(reaches).expect("a segment"))
}

#[test]
fn every_command_names_a_bad_object_and_the_last_point_before_it() {
    run(async {
        let mut site = Site::start(&[]).await;
        for value in ["2", "3", "4"] {
            site.put_archived("key", value).await;
        }
        site.member.stop();
        site.member.set_flags(Vec::new());
        site.member.restart().expect("the member starts without its archive");
        let sound = site.run("kvorumutl archive verify -w json").check(0, &[]).json()["timelines"][0].take();
        assert!(sound["compared"].is_object() && sound["last"]["revision"] == 4, "{sound}");

        let path = |name: &str| site.folder.path().join("archive").join(name);
        let name = segment_with(&site, 3);
        let original = fs::read(path(&name)).expect("a segment");
        let mut flipped = original.clone();
        *flipped.last_mut().expect("a byte") ^= 1;
        let newer = [b"kvorum-archive 2", &original[b"kvorum-archive 1".len()..]].concat();
        for (content, code, fault) in [
            (Some(flipped), 3, "is damaged"),
            (Some(original[..original.len() / 2].to_vec()), 3, "is damaged"),
            (fs::read(path(&segment_with(&site, 2))).ok(), 3, "is foreign"),
            (Some(newer), 1, "has the newer format 2"),
            (None, 3, "is missing"),
        ] {
            content
                .map_or_else(|| fs::remove_file(path(&name)), |content| fs::write(path(&name), content))
                .expect("a change");
            let fault = format!("{name} {fault}");
            let refused = site.run("kvorumutl snapshot restore --at latest").check(code, &[&fault, "is revision 2 of"]);
            let texts = [&*fault, super::offer(&refused)];
            site.run("kvorumutl snapshot restore --at 4 --to-snapshot backup.db").check(code, &texts);
            site.run("kvorumutl archive verify").check(code, &texts);
            site.run("kvorumctl archive restore-keys --at 4 --overwrite --yes key").check(code, &texts);
            site.run("kvorumctl archive diff --from 2").check(code, &[&fault, "--timeline 1 --to entry:"]);
            assert_eq!(site.files(), [""; 0]);
        }
        assert_eq!(site.member.client().get("key").await.as_deref(), Some("4"));
        let listed = site.run("kvorumutl archive list -w json").check(3, &[]);
        assert_eq!(listed.json()["timelines"][0]["problems"][0]["object"], name);
        let refused = site.run("kvorumutl snapshot restore --at latest");
        let (member, _) = site.restored(super::offer(&refused), &[]);
        assert_eq!(member.client().get("key").await.as_deref(), Some("2"));

        // This shows only when the new directory is half made.
        let copy = format!("000001/copies/{}", names_in(&path("000001/copies"))[0]);
        fs::write(path(&format!("{copy}/000000")), "damaged").expect("a change");
        for target in ["--data-dir new --wal-dir log", "--to-snapshot backup.db"] {
            let line = format!("kvorumutl snapshot restore {} {target}", super::offer(&refused));
            site.run(&line).check(3, &[&format!("{copy}/000000 is damaged"), "No earlier point"]);
            assert_eq!(site.files(), [""; 0]);
        }
    });
}

#[test]
#[ignore = "needs age"]
fn an_archive_that_is_encrypted_from_its_second_copy_on() {
    run(async {
        let Some(keygen) = tools::or_skip(tools::program("age-keygen")) else { return };
        let mut site = Site::start(&[]).await;
        let [right, _] = ["right.key", "wrong.key"].map(|name| {
            tools::run(Command::new(&keygen).args(["-o", &site.folder.file(name)])).expect("a private key");
            tools::run(Command::new(&keygen).args(["-y", &site.folder.file(name)])).expect("a public key")
        });
        site.put_archived("key", "plain").await;
        site.member.stop();
        let archive = format!("--archive={}", site.folder.file("archive"));
        site.member.set_flags(vec![archive, format!("--archive-recipient={}", right.trim())]);
        site.member.restart().expect("the member starts");
        site.put_archived("key", "secret").await;
        let copies = |site: &Site| {
            site.run("kvorumutl archive list -w json").json()["timelines"][0]["copies"].as_array().map(Vec::len)
        };
        until_value("there are two full copies", || copies(&site), |count| *count == Some(2)).await;
        site.put_archived("last", "").await;
        site.member.stop();

        for command in
            ["kvorumutl snapshot restore --at latest", "kvorumutl archive verify", "kvorumctl archive diff --from 2"]
        {
            site.run(command).check(1, &["object 000001/", "no key was given", "--archive-identity"]);
            site.run(&format!("{command} --archive-identity wrong.key")).check(1, &["object 000001/", "wrong.key"]);
            site.run(&format!("{command} --archive-identity absent.key")).check(128, &["absent.key"]);
        }
        let keys = "--archive-identity wrong.key --archive-identity right.key";
        site.run(&format!("kvorumutl archive verify {keys}")).check(0, &["equal the cluster's"]);

        let newest = names_in(&site.folder.path().join("archive/000001/copies")).pop().expect("a copy");
        let part = site.folder.path().join(format!("archive/000001/copies/{newest}/000000"));
        let original = fs::read(&part).expect("a part");
        fs::write(&part, "damaged").expect("a change");
        let (member, outcome) = site.restored(&format!("--at latest {keys}"), &[]);
        outcome.check(0, &["starting again from an older full copy"]);
        assert_eq!(member.client().get("key").await.as_deref(), Some("secret"));
        fs::write(&part, original).expect("a change");

        let prune = |flags: &str| site.run(&format!("kvorumutl archive prune -w json {flags}"));
        prune("").check(128, &["--before is required"]);
        prune("--before 7").check(128, &["-7d"]);
        assert_eq!(prune("--before -7d").json()["timelines"][0]["objects"], 0);
        let now = format!("--before {}", utc_text(SystemTime::now()));
        let plan = prune(&format!("{now} --dry-run")).json();
        assert_eq!(copies(&site), Some(2));
        assert_eq!(prune(&now).json()["timelines"], plan["timelines"]);
        assert_eq!(copies(&site), Some(1));
        site.run(&format!("kvorumutl archive verify {keys}")).check(0, &["up to revision 4 "]);
        site.run(&format!("kvorumutl snapshot restore --at 1 {keys}")).check(1, &["The first point that can"]);
    });
}
