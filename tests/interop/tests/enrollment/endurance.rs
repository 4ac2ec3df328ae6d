//! Joins under faults, and renewals under load. Variables make the runs longer: `KVORUM_TEST_JOINS`,
//! `KVORUM_TEST_SECONDS` and `KVORUM_TEST_SEED`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kvorum_client::{Client, Config, Tls};
use kvorum_interop::random::Random;
use kvorum_testkit::process::Signal;
use kvorum_testkit::tools;

use crate::machine::{Machine, cluster, until};

/// Longer than an election, so that a frozen leader is deposed.
const SILENCE: Duration = Duration::from_millis(2500);

const CALL_INTERVAL: Duration = Duration::from_millis(50);

fn random() -> Random {
    Random::new(tools::number("KVORUM_TEST_SEED").unwrap_or(1))
}

/// Runs `work` while an application with the credentials `shop` puts and gets a key. No call may fail.
fn under_load(home: &Machine, work: impl FnOnce()) {
    let file = |name: &str| home.home.join(format!("shop/{name}"));
    let tls = Tls::new().ca_file(file("ca.crt")).identity_files(file("user-shop.crt"), file("user-shop.key"));
    let endpoints = std::fs::read_to_string(file("endpoints")).expect("the command has written it");
    let config = Config::new(endpoints.trim()).tls(tls).expect("the files are usable");
    let is_over = AtomicBool::new(false);
    let calls = async {
        let client = Client::connect_with(config).await?;
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) {
            client.put("shop/count", count.to_string()).await?;
            assert_eq!(client.get("shop/count").await?.kvs[0].value, count.to_string());
            count += 1;
            tokio::time::sleep(CALL_INTERVAL).await;
        }
        Ok::<u64, kvorum_client::Error>(count)
    };

    std::thread::scope(|scope| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let application = scope.spawn(move || runtime.block_on(calls));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_over.store(true, Ordering::Relaxed);
        let count = application.join().expect("every get has the last put").expect("no call fails");
        println!("{count} puts and as many gets have succeeded");
        assert!(outcome.is_ok() && count > 0);
    });
}

#[test]
fn an_interrupted_join_costs_no_quorum_and_its_repetition_ends_it() {
    let mut random = random();
    let mut members = Vec::from(cluster::<3>(&[]));
    let token = members[0].token();
    let mut join_time = Duration::from_secs(1);
    let mut interrupted = 0;

    for round in 0..tools::number("KVORUM_TEST_JOINS").unwrap_or(8) {
        // The joiner becomes the third voter, in the place of a dead one or not, or the fourth.
        let mut joiner = Machine::new(&format!("j{round}"));
        let mut arguments = vec!["join".to_owned(), token.clone()];
        match random.below(3) {
            0 => {}
            1 => arguments.push(format!("--replace={}", members.remove(2).name)),
            _ => drop(members[0].ctl(&format!("member retire {}", members[2].name)).check(0, &[])),
        }
        let listed = members[0].members();
        members.retain(|member| listed.split(' ').any(|name| name == member.name));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

        joiner.set_up(&arguments);
        sleep(join_time.mul_f64(random.below(1000) as f64 / 1000.0));
        interrupted += u32::from(!joiner.is_ready());
        let (fault, victim) = (random.below(4), random.below(members.len()));
        println!("round {round}: fault {fault} beside {listed}");
        match fault {
            0 => joiner.kill(),
            1 => joiner.signal(Signal::STOP),
            2 => members[victim].start().wait_until_ready(),
            _ => {
                members[victim].signal(Signal::STOP);
                sleep(SILENCE);
                members[victim].signal(Signal::CONT);
            }
        }
        members[0].ctl(&format!("--endpoints={} put round {round}", members[0].endpoint())).check(0, &[]);

        joiner.signal(Signal::CONT);
        let began = Instant::now();
        if !joiner.is_running() {
            joiner.set_up(&arguments);
        }
        joiner.wait_until_ready();
        join_time = if fault == 0 { began.elapsed().max(join_time / 2) } else { join_time };
        members.push(joiner);
        let mut names: Vec<&str> = members.iter().map(|member| &*member.name).collect();
        names.sort_unstable();
        assert_eq!(members[0].members(), names.join(" "));

        if members.len() > 3 {
            members[0].ctl(&format!("member retire {}", members[3].name)).check(0, &[]);
            members.pop();
        }
    }
    println!("{interrupted} faults came before the joiner served");
    assert!(interrupted > 0);
}

#[test]
fn short_certificates_restarts_and_a_change_of_the_authority_fail_no_call() {
    let (seconds, lifetime) = tools::number("KVORUM_TEST_SECONDS").map_or((30, "10s"), |seconds| (seconds, "1m"));
    let duration = Duration::from_secs(seconds);
    let mut random = random();
    let mut members = cluster::<3>(&[("KVORUM_CERTIFICATE_LIFETIME", lifetime)]);
    let application = Machine::new("application");
    members[0].ctl(&format!("credentials add shop --out={}", application.home.file("shop"))).check(0, &[]);

    under_load(&application, || {
        let began = Instant::now();
        let mut has_changed = false;
        let mut restarts = 0;
        while began.elapsed() < duration || !has_changed {
            let member = &mut members[random.below(3)];
            member.stop_with(if random.chance(50) { Signal::TERM } else { Signal::KILL });
            // Some pauses outlast the member's certificate.
            sleep(duration.mul_f64(random.below(25) as f64 / 1000.0));
            member.start().wait_until_ready();
            restarts += 1;
            sleep(duration / 60);

            if !has_changed && began.elapsed() > duration / 2 {
                members[0].ctl("authority change").check(0, &[]);
                has_changed = true;
            }
        }
        println!("{restarts} restarts");
    });
    until("all are healthy", || {
        Some(members[0].ctl("endpoint health")).filter(|one| one.code == 0).ok_or(String::new())
    });
}
