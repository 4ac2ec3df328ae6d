//! The manual's procedures as written, on machines with the Debian package and a real systemd. The procedures are in
//! `tests/packages/recipes`.

use std::path::PathBuf;
use std::process::Command;

use kvorum_testkit::tools;

/// The directory that `.ci/install` has filled with a Debian system.
const DEBIAN: &str = "KVORUM_TEST_DEBIAN";

const PROCEDURES: [&str; 7] = [
    "the_package_is_installed_on_a_data_disk_and_purged",
    "the_tar_file_gives_a_service",
    "debians_etcd_is_taken_over",
    "a_cluster_migrates_in_place_and_back",
    "the_page_for_production_works_as_written",
    "a_cluster_is_restored_and_keeps_its_archive",
    "prometheus_scrapes_the_cluster_for_both_sets_of_rules",
];

/// The first arguments of the script.
fn prepare() -> Result<[PathBuf; 4], String> {
    let debian = std::env::var_os(DEBIAN).ok_or(format!("{DEBIAN} is not set"))?;
    for program in ["systemd-nspawn", "prometheus", "jsonnet", "jq"] {
        tools::program(program)?;
    }

    let server = tools::kvorum();
    let programs = server.parent().expect("a program is in a folder");
    tools::run(Command::new(programs.join("xtask")).args(["dist", "--programs"]).arg(programs))?;
    Ok([debian.into(), programs.with_file_name("packages"), tools::etcd()?, tools::etcd_source()?])
}

#[test]
#[ignore = "needs root, and what `.ci/install` calls machines"]
fn every_procedure_works_under_systemd() {
    let Some(arguments) = tools::or_skip(prepare()) else { return };
    let script = tools::workspace_root().join("tests/packages/recipes");
    let succeeds =
        |procedure| Command::new(&script).args(&arguments).arg(procedure).status().is_ok_and(|it| it.success());
    let failed: Vec<&str> = PROCEDURES.into_iter().filter(|procedure| !succeeds(*procedure)).collect();
    assert_eq!(failed, [""; 0]);
}
