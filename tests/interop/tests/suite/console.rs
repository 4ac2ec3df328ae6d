//! The console in a real browser: `console.mjs` and `editing.mjs` in `tests/clients/browser` use it as people do.

use std::process::Command;

use kvorum_testkit::folder::Folder;
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::tools;

/// The pictures that the book and the README show.
const PICTURES: &[&str] = &["console-now-wide-light", "console-keys-wide-light"];

/// If this variable is 1, the test replaces the pictures in `docs`.
const WRITE: &str = "KVORUM_WRITE_PICTURES";

#[tokio::test(flavor = "multi_thread")]
async fn people_use_the_console() {
    let Some(browser) = tools::or_skip(tools::browser()) else { return };
    let member = Program::new("infra", &tools::kvorum());
    let kvorumctl = tools::kvorumctl();
    let folder = Folder::new();
    let pictures = folder.path().join("pictures");
    for (script, members) in [("console.mjs", &[&member; 3][..]), ("editing.mjs", &[&member][..])] {
        let cluster = Cluster::bootstrap(members, &[]).await;
        let script = tools::workspace_root().join("tests/clients/browser").join(script);
        let mut visit = Command::new(&browser.node);
        visit.arg(script).arg(&cluster.urls()[0]).arg(&pictures);
        visit.env("CHROMIUM", &browser.chromium).env("MODULES", &browser.modules).env("CTL", &kvorumctl);
        let visited = tokio::task::spawn_blocking(move || tools::run(&mut visit)).await.expect("no panic");
        visited.unwrap_or_else(|error| panic!("{error}"));
    }
    if std::env::var(WRITE).as_deref() == Ok("1") {
        for name in PICTURES {
            let file = format!("{name}.png");
            let target = tools::workspace_root().join("docs").join(&file);
            std::fs::copy(pictures.join(file), target).expect("the picture can be copied");
        }
    }
}
