//! The client library burdens an overloaded cluster no more than those of earlier releases, in the same simulation.

use kvorum_interop::releases::Release;
use kvorum_interop::releases::overload::{self, Figures};

/// The first release with probes. It stays a limit, whichever release is the previous one.
const FIRST_WITH_PROBES: &str = "6107341b";

/// The last release whose client sends nothing because an answer is late: no probe, and no second stream.
const WITHOUT_PROBES: &str = "49e52aa5";

/// How many more requests than that release the client may send, for its probes and second streams.
const PROBES_PERCENT_MAX: u64 = 3;

/// The sums of a figure, ours and the release's, over the seeds in which the release let the cluster recover. In the
/// others, its clients wait for a token that never comes, so they send few requests and have no session to lose.
fn sums(ours: &[Figures], theirs: &[Figures], figure: fn(&Figures) -> u64) -> (u64, u64) {
    let comparable = || ours.iter().zip(theirs).filter(|(_, theirs)| theirs.lasting_outages == 0);
    assert!(comparable().count() >= 5, "too few seeds can be compared");
    (comparable().map(|(ours, _)| figure(ours)).sum(), comparable().map(|(_, theirs)| figure(theirs)).sum())
}

fn total(seeds: &[Figures], figure: fn(&Figures) -> u64) -> u64 {
    seeds.iter().map(figure).sum()
}

fn print_totals(name: &str, seeds: &[Figures]) {
    println!(
        "{name}: {} requests, {} logins, {} failed reads, {} lost sessions, {} lasting outages",
        total(seeds, |seed| seed.requests),
        total(seeds, |seed| seed.logins),
        total(seeds, |seed| seed.failed_reads),
        total(seeds, |seed| seed.lost_sessions),
        total(seeds, |seed| seed.lasting_outages),
    );
}

#[test]
fn the_client_sends_no_more_requests_and_loses_no_more_sessions_than_earlier_releases() {
    let limits = [
        (Release::previous(), 0),
        (Release::of_commit(FIRST_WITH_PROBES), 0),
        (Release::of_commit(WITHOUT_PROBES), PROBES_PERCENT_MAX),
    ];
    let ours = overload::of_workspace();
    print_totals("this workspace", &ours);
    assert_eq!(total(&ours, |seed| seed.lasting_outages), 0);

    for (release, extra_percent) in limits {
        let name = &release.commit;
        let theirs = &overload::stored(&release).expect("the release's figures are current");
        print_totals(name, theirs);

        let (our_requests, their_requests) = sums(&ours, theirs, |seed| seed.requests);
        let (our_losses, their_losses) = sums(&ours, theirs, |seed| seed.lost_sessions);
        println!(
            "where {name} recovers: {our_requests} to {their_requests} requests, {our_losses} to {their_losses} lost \
             sessions"
        );
        assert!(our_requests * 100 <= their_requests * (100 + extra_percent), "more requests than {name}");
        assert!(our_losses <= their_losses, "more lost sessions than {name}");
    }
}
