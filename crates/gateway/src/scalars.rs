//! Reads integers, bytes and escaped characters from their spellings in JSON, as etcd does.

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};

use crate::scanner::split_number;

pub const UNICODE_ESCAPE_BYTES: usize = r"\u0000".len();

/// etcd refuses a higher exponent even if the value would fit, as in `0.001e21`. Zero may have any exponent.
const EXPONENT_MAX: i64 = 20;

/// Reads a JSON number whose value is an integer of at most 20 digits: `12`, `1.0`, `1.2e1`.
///
/// A number is the sum of its digits, each times a power of ten. The sum is an integer if only zeros have a negative
/// power.
pub fn parse_integer(text: &str) -> Option<i128> {
    let (number, "") = split_number(text)? else { return None };
    let (decimal, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let exponent = exponent.parse::<i64>().ok().filter(|exponent| *exponent <= EXPONENT_MAX);
    let decimal_places = decimal.split_once('.').map_or(0, |(_, fraction)| fraction.len()) as i64;

    let mut sum = 0;
    let digits = decimal.chars().rev().filter_map(|letter| letter.to_digit(10));
    for (place, digit) in (-decimal_places..).zip(digits).filter(|(_, digit)| *digit != 0) {
        let power = u32::try_from(place.checked_add(exponent?)?).ok()?;
        sum += i128::from(digit) * i128::from(10_u64.checked_pow(power)?);
    }
    Some(if number.starts_with('-') { -sum } else { sum })
}

/// Decodes base64 in either alphabet of RFC 4648, with or without padding and line breaks.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const UNPADDED: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireNone);
    static ALPHABETS: [GeneralPurpose; 2] =
        [GeneralPurpose::new(&alphabet::STANDARD, UNPADDED), GeneralPurpose::new(&alphabet::URL_SAFE, UNPADDED)];

    let has_lines = text.contains('\n') || text.contains('\r');
    let joined: Cow<'_, str> = if has_lines { text.replace(['\r', '\n'], "").into() } else { text.into() };
    let symbols = joined.trim_end_matches('=');

    // Line breaks count towards the length that calls for padding: etcd refuses `YQ==` followed by one line break.
    let padded_length = if text.len().is_multiple_of(4) { symbols.len().next_multiple_of(4) } else { symbols.len() };
    if joined.len() != padded_length {
        return None;
    }
    ALPHABETS.iter().find_map(|alphabet| alphabet.decode(symbols).ok())
}

/// The character for the well-formed escape at the start of `json`, and the escape's length. `\u` escapes are UTF-16,
/// so a character may take two of them. Returns `None` for half of such a pair.
pub fn unescape(json: &[u8]) -> Option<(char, usize)> {
    if let Some(index) = br#""\/bfnrt"#.iter().position(|letter| json.get(1) == Some(letter)) {
        return Some((b"\"\\/\x08\x0c\n\r\t"[index].into(), 2));
    }

    let code_unit = |escape: &[u8]| u16::from_str_radix(str::from_utf8(escape.strip_prefix(br"\u")?).ok()?, 16).ok();
    let character =
        char::decode_utf16(json.as_chunks::<UNICODE_ESCAPE_BYTES>().0.iter().map_while(|escape| code_unit(escape)))
            .next()?
            .ok()?;
    Some((character, character.len_utf16() * UNICODE_ESCAPE_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_parsed_as_in_go() {
        for (text, value) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("0.0", Some(0)),
            ("12", Some(12)),
            ("-12", Some(-12)),
            ("1e3", Some(1_000)),
            ("1.5e1", Some(15)),
            ("0.5e1", Some(5)),
            ("100e-2", Some(1)),
            ("1.5", None),
            ("15e-1", None),
            ("1e-1", None),
            ("1e19", Some(10_000_000_000_000_000_000)),
            ("1e20", None),
            ("1e99999999999", None),
            ("0e99999999999", Some(0)),
            ("0.01e20", Some(1_000_000_000_000_000_000)),
            ("0.001e21", None),
            ("100000000000000000000000000000000000000000000e-44", Some(1)),
            ("1e-9223372036854775808", None),
            ("", None),
            ("-", None),
            ("01", None),
            ("1.", None),
            (".5", None),
            ("1e", None),
            ("+1", None),
            ("0x1", None),
        ] {
            assert_eq!(parse_integer(text), value, "{text}");
        }
    }

    #[test]
    fn base64_has_one_alphabet_and_all_padding_or_none() {
        for text in ["+/8=", "+/8", "-_8=", "-_9", "+/\r\n8", "+/\r\n8=\r\n"] {
            assert_eq!(decode_base64(text), Some(vec![0xfb, 0xff]), "{text}");
        }
        for text in ["+_8=", "YQ=", "Y", "Y===", "====", "YQ==YQ==", "YQ==\n", "YQ\r\n", "Y Q"] {
            assert_eq!(decode_base64(text), None, "{text}");
        }
    }
}
