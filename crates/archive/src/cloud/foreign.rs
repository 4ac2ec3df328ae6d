//! Removes from a list response the keys that `object_store` cannot handle; other programs may have put them into the
//! bucket.
//!
//! The library fails a whole page for one key that it cannot parse as a path, such as `notes//readme`. It also mistakes
//! the folder `name/` for the object `name`.

use object_store::path::Path;

/// How to recognize and read a listing: the query parameter of a list request, the XML element of an object, and the
/// XML element of its key. The first form is for S3 and Google, the second for Azure.
const FORMS: [(&str, &str, &str); 2] = [("list-type=2", "Contents", "Key"), ("comp=list", "Blob", "Name")];

/// Removes the objects with unusable keys from the response to a list request. If `query` is not that of a list
/// request, the response is returned unchanged.
pub fn without_foreign_keys(query: &str, answer: Vec<u8>) -> Vec<u8> {
    let Some((_, object, key)) = FORMS.iter().find(|(mark, ..)| query.split('&').any(|pair| pair == *mark)) else {
        return answer;
    };

    let object_start = format!("<{object}>");
    let object_end = format!("</{object}>");
    let key_start = format!("<{key}>");
    let key_end = format!("</{key}>");
    let is_kept = |element: &str| {
        element
            .split_once(&key_start)
            .and_then(|(_, rest)| rest.split_once(&key_end))
            .is_some_and(|(key, _)| is_path(key))
    };

    let answer = String::from_utf8_lossy(&answer);
    let mut pieces = answer.split(&object_start);
    let mut kept = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once(&object_end) {
            Some((element, rest)) if !is_kept(element) => kept.push_str(rest),
            _ => kept.extend([&*object_start, piece]),
        }
    }
    kept.into_bytes()
}

/// Whether `object_store` parses `key` as a path without changing it. The key is still XML-escaped, so a control
/// character appears as `&#1;` or `&#x1;`.
fn is_path(key: &str) -> bool {
    let is_printable = |reference: &str| {
        let digits = reference.split(';').next().unwrap_or_default();
        let code = digits.strip_prefix('x').map_or_else(|| digits.parse(), |hex| u32::from_str_radix(hex, 16));
        code.ok().and_then(char::from_u32).is_some_and(|letter| !letter.is_control() && !"/.".contains(letter))
    };
    Path::parse(key).is_ok_and(|path| path.as_ref() == key) && key.split("&#").skip(1).all(is_printable)
}
