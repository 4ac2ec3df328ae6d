//! Two founders take a write, one of them loses its disk, and the third founder has never had the data.

use kvorum_testkit::network::{Flow, Network, Traffic};
use kvorum_testkit::process::form_cluster;

use super::lost_majority::recover;
use super::*;

/// The line lists all silent founders, in the order of their ids.
const WAIT_FOR_HOLDER: &[&str] = &["it waits for an answer from", "holder ("];

fn prepare() -> [Member; 3] {
    ["holder", "emptied", "late"].map(|name| {
        let mut member = Member::prepare(&Program::under_test().binary, &[REPAIR, NO_WAIT]);
        member.name = name.to_owned();
        member
    })
}

async fn write_without_late_founder(members: &mut [Member; 3]) {
    form_cluster(&mut members.each_mut());
    let [holder, emptied, _] = members;
    holder.launch().expect("it starts");
    emptied.launch().expect("it starts");
    read(emptied, "any").await;
    until("a write succeeds", async || holder.client().try_put(put("account", VALUE)).await).await;
}

/// Launches the member, and waits until this run of it has logged a line with all these texts.
async fn launch_until_logged(member: &mut Member, texts: &[&str]) {
    let count =
        |member: &Member| member.log().lines().filter(|line| texts.iter().all(|text| line.contains(text))).count();
    let before = count(member);
    member.launch().expect("it starts");
    until_value(&texts.join(" "), || count(member), |count| *count > before).await;
}

#[test]
fn either_empty_founder_remembers_the_cluster_and_tells_the_other() {
    for (witness, other) in [(1, 2), (2, 1)] {
        run(async {
            let mut members = prepare();
            write_without_late_founder(&mut members).await;
            lose_disk(&mut members[1]);
            launch_until_logged(&mut members[witness], &["this member waits, and serves nothing"]).await;
            let note = data(&members[witness]).join("cluster-exists");
            until_value("it has seen the cluster", || note.exists(), |exists| *exists).await;
            members[0].kill();
            members[witness].kill();

            launch_until_logged(&mut members[witness], WAIT_FOR_HOLDER).await;
            launch_until_logged(&mut members[other], WAIT_FOR_HOLDER).await;

            // Two of three voters are empty, so only an operator can tell that the holder has all writes.
            let [holder, emptied, _] = &mut members;
            launch_again(holder).await;
            recover(holder, "y\n").check(0, &[]);
            assert_eq!(read(emptied, "account").await.1.as_deref(), Some(VALUE));
        });
    }
}

#[test]
fn a_late_founder_that_has_joined_founds_nothing_after_a_restart() {
    run(async {
        let mut members = prepare();
        let network = Network::between(&mut members).expect("the relays start");
        write_without_late_founder(&mut members).await;
        network.set_where(Flow::Cut, |pipe| pipe.to == Some(2) && pipe.traffic != Traffic::Other);

        let [holder, emptied, late] = &mut members;
        launch_until_logged(late, &["starting local member"]).await;
        late.kill();
        holder.kill();
        lose_disk(emptied);
        network.heal();

        launch_until_logged(late, &["starting local member"]).await;
        assert!(!late.log().contains("initializing the member again"));
        launch_until_logged(emptied, WAIT_FOR_HOLDER).await;
        holder.launch().expect("it starts");
        assert_eq!(read(late, "account").await.1.as_deref(), Some(VALUE));
    });
}
