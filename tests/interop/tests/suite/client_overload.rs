//! The client library burdens an overloaded cluster no more than that of the last release, in the same simulation.

use kvorum_interop::releases::Release;
use kvorum_interop::releases::overload::{self, Figures};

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
fn the_client_sends_no_more_requests_and_loses_no_more_sessions_than_the_last_release() {
    let ours = overload::of_workspace();
    print_totals("this workspace", &ours);
    assert_eq!(total(&ours, |seed| seed.lasting_outages), 0);

    let release = Release::previous();
    let theirs = overload::stored(&release).expect("the release's figures are current");
    print_totals(&release.commit, &theirs);

    let (our_requests, their_requests) = sums(&ours, &theirs, |seed| seed.requests);
    let (our_losses, their_losses) = sums(&ours, &theirs, |seed| seed.lost_sessions);
    assert!(our_requests <= their_requests, "{our_requests} requests, but the release sent {their_requests}");
    assert!(our_losses <= their_losses, "{our_losses} lost sessions, but the release lost {their_losses}");
}
