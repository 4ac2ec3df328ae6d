//! Rare programs for the releases, each of which rules out a change that looks harmless.

use kvorum_client::response::GetResponse;
use kvorum_client::transport::BoxFuture;
use kvorum_client::{Config, Get, IntoAddresses, Kv, Result};

/// If a request were a `Future`, the standard library would make it its own `IntoFuture`.
const _: fn(Get<Kv>) -> BoxFuture<'static, Result<GetResponse>> = IntoFuture::into_future;

/// A type of the program that is an iterator.
struct Hosts<const HAS_ADDRESSES: bool>(Vec<String>);

impl<const HAS_ADDRESSES: bool> Iterator for Hosts<HAS_ADDRESSES> {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        self.0.pop()
    }
}

impl IntoAddresses for Hosts<true> {
    fn into_addresses(self) -> Vec<String> {
        self.0
    }
}

/// What accepts the first type (49e52aa5) also accepts the second (966bc37), which differs only by its own
/// implementation. So that one has two, and stable Rust cannot prefer either: the program takes the step in
/// VERSIONS.md.
#[test]
fn iterators_of_the_program_are_addresses() {
    let hosts = vec!["a:1".to_owned(), "b:2".to_owned()];
    let iterated = Config::new(Hosts::<false>(hosts.clone()));
    let own = Config::new::<Hosts<true>>(Hosts::<true>(hosts));
    assert_eq!(format!("{iterated:?}"), format!("{:?}", Config::new("b:2,a:1")));
    assert_eq!(format!("{own:?}"), format!("{:?}", Config::new("a:1,b:2")));
}
