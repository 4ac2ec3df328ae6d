//! Keeps builds that take minutes out of the quick level of CI, which they would slow down unnoticed.

/// `cargo xtask test` sets this variable for the tests of the quick parts in `.ci/parts`.
pub const QUICK: &str = "KVORUM_TEST_QUICK";

/// Call this before looking for the result of a long build, so that a test fails with a warm cache too.
///
/// # Panics
/// In a test of a quick part.
#[track_caller]
pub fn refuse_in_quick_part(what: &str) {
    assert!(
        std::env::var_os(QUICK).is_none(),
        "building {what} takes too long for a quick test; move the test to a part of the level `full` in .ci/parts"
    );
}
