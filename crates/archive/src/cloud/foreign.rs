//! Takes foreign keys out of the answer to a list. `object_store` fails a whole page for one key that is no path to it,
//! such as `notes//readme`, and takes the folder `name/` for the object `name`.

use object_store::path::Path;

/// The query that marks a list, the element of an object, and that of its key: for S3 and Google, and for Azure.
const FORMS: [(&str, &str, &str); 2] = [("list-type=2", "Contents", "Key"), ("comp=list", "Blob", "Name")];

/// Any other answer is returned as it is.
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

/// The key is still escaped as XML, where a control character is `&#1;` or `&#x1;`.
fn is_path(key: &str) -> bool {
    let is_printable = |reference: &str| {
        let digits = reference.split(';').next().unwrap_or_default();
        let code = digits.strip_prefix('x').map_or_else(|| digits.parse(), |hex| u32::from_str_radix(hex, 16));
        code.ok().and_then(char::from_u32).is_some_and(|letter| !letter.is_control() && !"/.".contains(letter))
    };
    Path::parse(key).is_ok_and(|path| path.as_ref() == key) && key.split("&#").skip(1).all(is_printable)
}
