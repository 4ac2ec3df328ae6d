//! Runs every input kept in `tests/fuzz/corpus` and `tests/fuzz/regressions` with its target.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kvorum_base::random::Random;
use kvorum_fuzzing::{TARGETS, archive, certificates};
use kvorum_net::certificate::Purpose;

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn names(folder: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    entries.map(|entry| entry.expect("the folder can be listed").file_name().to_string_lossy().into_owned()).collect()
}

#[test]
fn every_target_has_a_program_and_a_corpus() {
    let targets: BTreeSet<String> = TARGETS.iter().map(|(name, _)| (*name).to_owned()).collect();
    let programs = names(&folder("fuzz_targets"));
    assert_eq!(programs.iter().map(|name| name.trim_end_matches(".rs").to_owned()).collect::<BTreeSet<_>>(), targets);
    assert_eq!(names(&folder("corpus")), targets);
    assert!(names(&folder("regressions")).is_subset(&targets));
}

#[test]
fn kept_inputs_pass() {
    for kept in ["corpus", "regressions"] {
        for (name, run) in TARGETS {
            let folder = folder(kept).join(name);
            if !folder.exists() {
                continue;
            }
            for input in names(&folder) {
                // Printed only if a target fails.
                println!("{kept}/{name}/{input}");
                run(&fs::read(folder.join(&input)).expect("the input can be read"));
            }
        }
    }
}

/// One or two small changes each, so that most reach the checks behind the checksums.
#[test]
fn changed_archives_keep_their_guarantees() {
    let rounds = std::env::var("KVORUM_FUZZ_ROUNDS").map_or(40, |rounds| rounds.parse().expect("a number"));
    for round in 0..rounds {
        let mut random = Random::new(round);
        let mut input = Vec::new();
        for _ in 0..random.between(1, 3) {
            input.extend(&random.number().to_le_bytes()[..5]);
            let byte = if random.chance(500) { b'0' + random.below(10) as u8 } else { random.number() as u8 };
            input.extend([u8::from(random.chance(800)), 1, byte]);
        }
        assert!(std::panic::catch_unwind(|| archive::run(&input)).is_ok(), "round {round}: {input:?}");
    }
}

/// Certificates and keys are read by C code, so each run of the tests damages good ones, always in the same ways.
#[test]
fn damaged_certificates_are_refused() {
    let rounds = std::env::var("KVORUM_FUZZ_ROUNDS").map_or(400, |rounds| rounds.parse().expect("a number"));
    let folder = folder("corpus").join("certificates");
    for name in names(&folder).iter().filter(|name| name.starts_with("seed-")) {
        let input = fs::read(folder.join(name)).expect("the input can be read");
        let good = certificates::split(&input[3..]);
        assert!(certificates::verify(&good[1..], Purpose::Client).is_some(), "{name}");
        for round in 0..rounds {
            let mut random = Random::new(round);
            let mut values = good.clone();
            let which = random.below(good.len() as u64) as usize;
            damage(&mut values[which], &good, &mut random);
            let signed = |der: &[u8]| certificates::signed_part(der).map(|part| der[part].to_vec());
            // Neither the key nor the trusted certificate depends on a signature.
            if (1..good.len() - 1).contains(&which) && signed(&values[which]) != signed(&good[which]) {
                assert!(certificates::verify(&values[1..], Purpose::Client).is_none(), "{name}, round {round}");
            }
            let input = [&input[..1], &random.number().to_le_bytes()[..2], &certificates::join(&values)].concat();
            assert!(std::panic::catch_unwind(|| certificates::run(&input)).is_ok(), "{name}, round {round}");
        }
    }
}

/// Flips a bit, sets a byte, cuts off the end, or puts a piece of any value in place of a part.
fn damage(value: &mut Vec<u8>, all: &[Vec<u8>], random: &mut Random) {
    let other = random.pick(all).expect("there are values");
    let [at, from] = [value.len(), other.len()].map(|length| random.below(length as u64) as usize);
    let piece = &other[from..other.len().min(from + random.between(1, 40) as usize)];
    match random.below(8) {
        0..3 => value[at] ^= 1 << random.below(8),
        3 => value[at] = *random.pick(&[0, 1, 0x30, 0x7f, 0x80, 0x81, 0xff]).expect("a byte"),
        4 => value.truncate(at),
        5 => drop(value.splice(at..at, piece.iter().copied())),
        _ => value[at..].iter_mut().zip(piece).for_each(|(byte, new)| *byte = *new),
    }
}
