#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| kvorum_fuzzing::peer_frames::run(bytes));
