//! Arguments for endpoints and peer URLs: one string, or a collection or iterator of strings.

use std::borrow::Cow;
use std::collections::{BTreeSet, BinaryHeap, HashSet, LinkedList, VecDeque};

/// One address or several: a string, any iterator of strings, or an array, slice, vector, set or other collection
/// of the standard library. Pass other collections with `.into_iter()`.
///
/// A single string may contain several addresses separated by commas, as in etcdctl's `--endpoints` and
/// `ETCDCTL_ENDPOINTS`. In a list, each string is one address, as in clientv3.
///
/// ```
/// use kvorum_client::Config;
///
/// let one = Config::new("localhost:2379");
/// let three = Config::new("10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379");
/// let same = Config::new(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]);
/// let again = Config::new((1..=3).map(|host| format!("10.0.0.{host}:2379")));
/// # let _ = (one, three, same, again);
/// ```
///
/// The compiler infers the type parameter `M`; omit it when you implement the trait. If your type is also an iterator
/// of strings, name the type in the call: `Config::new::<Hosts>(hosts)`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither an address nor a list of addresses",
    label = "expected a string such as \"localhost:2379\", or an iterator, array, slice or `Vec` of strings",
    note = "to pass another kind of collection, add `.into_iter()`"
)]
pub trait IntoAddresses<M: ?Sized = Self> {
    /// The addresses in order.
    fn into_addresses(self) -> Vec<String>;
}

impl IntoAddresses for &str {
    fn into_addresses(self) -> Vec<String> {
        self.split(',').map(str::trim).filter(|address| !address.is_empty()).map(str::to_owned).collect()
    }
}

impl IntoAddresses for String {
    fn into_addresses(self) -> Vec<String> {
        self.as_str().into_addresses()
    }
}

impl IntoAddresses for &String {
    fn into_addresses(self) -> Vec<String> {
        self.as_str().into_addresses()
    }
}

impl<T: AsRef<str>> IntoAddresses for &[T] {
    fn into_addresses(self) -> Vec<String> {
        self.iter().map(|address| address.as_ref().to_owned()).collect()
    }
}

impl<T: AsRef<str>> IntoAddresses for Vec<T> {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}

impl<T: AsRef<str>> IntoAddresses for &Vec<T> {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}

impl<T: AsRef<str>, const N: usize> IntoAddresses for [T; N] {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}

impl<T: AsRef<str>, const N: usize> IntoAddresses for &[T; N] {
    fn into_addresses(self) -> Vec<String> {
        self.as_slice().into_addresses()
    }
}

/// The type parameter `M` of [`IntoAddresses`] for iterators. Without it, the implementation for iterators would
/// conflict with all other implementations.
#[derive(Debug)]
pub enum Iterated {}

// The bound is `Iterator` and not `IntoIterator`, because `Vec<String>` would otherwise have two implementations, and
// the compiler could not infer `M`.
impl<I: Iterator<Item: Into<String>>> IntoAddresses<Iterated> for I {
    fn into_addresses(self) -> Vec<String> {
        self.map(Into::into).collect()
    }
}

macro_rules! collections {
    ($(<$($parameter:ident),*> $collection:ty),*) => {$(
        collections!(@one <$($parameter),*> $collection);
        collections!(@one <$($parameter),*> &$collection);
    )*};
    (@one <$($parameter:ident),*> $collection:ty) => {
        impl<$($parameter),*> IntoAddresses for $collection
        where
            Self: IntoIterator<Item: Into<String>>,
        {
            fn into_addresses(self) -> Vec<String> {
                self.into_iter().map(Into::into).collect()
            }
        }
    };
}

collections!(
    <T> BTreeSet<T>, <T> BinaryHeap<T>, <T> Box<[T]>, <T, S> HashSet<T, S>, <T> LinkedList<T>, <T> VecDeque<T>
);

/// Accepts a result such as that of `std::env::var`. `Ok` is split like a single string, and `Err` gives no address.
impl<T, E> IntoAddresses for Result<T, E>
where
    Self: IntoIterator<Item: Into<String>>,
{
    fn into_addresses(self) -> Vec<String> {
        self.into_iter().flat_map(|addresses| addresses.into().into_addresses()).collect()
    }
}

/// Returns an address with its password hidden, for messages. A password may contain any character, so everything
/// between the scheme and the last `@` is hidden.
pub fn without_password(address: &str) -> Cow<'_, str> {
    let is_socket = address.starts_with("unix:") || address.starts_with("unixs:");
    let Some((before, host)) = address.rsplit_once('@').filter(|_| !is_socket) else { return address.into() };
    match before.split_once("://") {
        Some((scheme, _)) if ["http", "https"].contains(&&*scheme.to_ascii_lowercase()) => {
            format!("{scheme}://***@{host}").into()
        }
        _ => format!("***@{host}").into(),
    }
}

/// The addresses that may be pieces of one URL, if the list was split at a comma inside a password: all addresses up to
/// the last that contains an `@`. Empty if no address after the first contains an `@`.
pub fn password_pieces(addresses: &[String]) -> &[String] {
    let last = addresses.iter().rposition(|address| address.contains('@')).filter(|last| *last > 0);
    last.map_or(&[], |last| &addresses[..=last])
}

/// A list of addresses for messages, without what may be pieces of a password.
pub fn without_passwords(addresses: &[String]) -> Vec<Cow<'_, str>> {
    let pieces = password_pieces(addresses);
    let host = pieces.last().and_then(|last| last.rsplit('@').next()).map(|host| format!("***@{host}").into());
    host.into_iter().chain(addresses[pieces.len()..].iter().map(|address| without_password(address))).collect()
}

#[cfg(test)]
mod tests {
    use super::IntoAddresses;

    /// The compiler cannot choose between the two implementations, so the program names one.
    #[test]
    fn an_iterator_with_its_own_implementation_is_named() {
        struct Hosts(Vec<String>);
        impl Iterator for Hosts {
            type Item = String;
            fn next(&mut self) -> Option<String> {
                self.0.pop()
            }
        }
        impl IntoAddresses for Hosts {
            fn into_addresses(self) -> Vec<String> {
                self.0
            }
        }
        let hosts = Hosts(vec!["a:1".to_owned(), "b:2".to_owned()]);
        assert_eq!(crate::Config::new::<Hosts>(hosts).endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn accepts_one_string_and_every_list_of_strings() {
        let a = "a:1".to_owned();
        let b = "b:2".to_owned();
        let list = vec![a.clone(), b.clone()];
        for (addresses, expected) in [
            ("a:1".into_addresses(), &list[..1]),
            (a.clone().into_addresses(), &list[..1]),
            ((&a).into_addresses(), &list[..1]),
            ([a.as_str()].into_addresses(), &list[..1]),
            ("a:1, b:2,".into_addresses(), &list),
            (["a:1", "b:2"].into_addresses(), &list),
            ((&["a:1", "b:2"]).into_addresses(), &list),
            ([&a, &b].into_addresses(), &list),
            (vec!["a:1", "b:2"].into_addresses(), &list),
            ((&list).into_addresses(), &list),
            (list[..].into_addresses(), &list),
            (list.clone().into_addresses(), &list),
            (list.iter().into_addresses(), &list),
            ("a:1,b:2".split(',').into_addresses(), &list),
            (std::collections::BTreeSet::from(["b:2", "a:1"]).into_addresses(), &list),
            (Ok::<_, ()>("a:1,b:2").into_addresses(), &list),
            ("".into_addresses(), &[]),
            // In a list, each string is one address, which may contain a comma.
            (["unix:/a,b"].into_addresses(), &["unix:/a,b".to_owned()]),
            (std::iter::once("unix:/a,b").into_addresses(), &["unix:/a,b".to_owned()]),
        ] {
            assert_eq!(addresses, expected);
        }
    }
}
