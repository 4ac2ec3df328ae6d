//! Data that the releases stored open, whole.

use kvorum_interop::programs::Programs;
use kvorum_interop::releases::{Release, check};

fn releases() -> Vec<Release> {
    let all = Release::all();
    let released = ["f1c0894", "966bc37", "49e52aa5", "6107341b", "9dac23fd", "f00b1c95", "1ad69ef8"];
    assert!(all.iter().map(|release| &release.commit).take(released.len()).eq(released), "{all:?}");
    assert!(all.iter().map(|release| release.number).eq(1..=all.len()), "the data of a release are missing: {all:?}");
    all
}

#[tokio::test]
#[ignore = "long"]
async fn the_data_directory_and_the_audit_file_of_each_release_are_continued() {
    for release in releases() {
        check::assert_directory_opens(&release.folder(), &Programs::of_workspace().server).await;
    }
}

#[tokio::test]
async fn the_snapshot_of_each_release_restores() {
    for release in releases() {
        check::assert_snapshot_restores(&release.folder(), &Programs::of_workspace()).await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn the_database_of_each_release_serves_as_a_backup() {
    for release in releases() {
        check::assert_database_restores(&release.folder(), &Programs::of_workspace()).await;
    }
}

#[tokio::test]
async fn the_archives_of_each_release_are_verified_and_restored() {
    // The first two releases write no archives.
    for release in &releases()[2..] {
        check::assert_archives_restore(&release.folder(), &Programs::of_workspace()).await;
    }
}
