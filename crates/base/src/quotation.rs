//! Quotes the error of one member in a report about its cluster.

/// The first sentence of an error, without its full stop.
///
/// Kvorum's errors begin with a sentence that says what has happened. Their further sentences propose steps, which the
/// member chose without knowing the state of its cluster.
pub fn first_sentence(error: &str) -> &str {
    error.split_once(". ").map_or(error, |(first, _)| first).trim_end_matches('.')
}
