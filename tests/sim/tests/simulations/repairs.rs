//! Members that replace themselves, and members that return from older copies of their disks.

use std::collections::BTreeSet;

use kvorum_sim::{Options, run};

#[test]
#[ignore = "long"]
fn members_that_have_lost_data_return_and_break_no_guarantee() {
    let mut seen = BTreeSet::new();
    for seed in 9_000..9_140 {
        let options = Options::from_seed(seed).with_repairs();
        let report = run(&options);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nrepeat with: {}", options.command());
        }
        seen.extend(report.counts.into_keys());
    }

    for what in [
        "Wiped",
        "DamagedDatabase",
        "DamagedSector",
        "DeletedLog",
        "older copy stops",
        "database rebuilt",
        "operator sets --auto-repair",
        "only good copy",
        "voter repaired",
        "repair waits",
        "volume mounted during a repair",
        "donor finds damage",
        "older copy waits",
        "older copies resumed",
        "empty voter waits",
        "empty voter joins",
        "recovered",
        "recovery refused",
        "split brain",
    ] {
        assert!(seen.contains(what), "too rare: {what}; the runs had {seen:?}");
    }
}
