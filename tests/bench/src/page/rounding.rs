//! The page shows two significant digits, because its runs vary by more than a third digit could say.

use kvorum_base::units::separate_thousands;

/// Rounds each number of a cell such as `20,175 → 85,895 (4.26x)`. A number with fewer digits stays as it is.
pub fn two_digits(cell: &str) -> String {
    let is_numeric = |letter: char| letter.is_ascii_digit() || matches!(letter, ',' | '.');
    let mut text = String::new();
    for part in cell.split_inclusive(|letter| !is_numeric(letter)) {
        let number = part.trim_end_matches(|letter| !is_numeric(letter));
        text += &round(number).unwrap_or_else(|| number.to_owned());
        text += &part[number.len()..];
    }
    text
}

/// `None` if there is nothing to round.
fn round(number: &str) -> Option<String> {
    let digits: u64 = number.replace([',', '.'], "").parse().ok().filter(|digits| *digits >= 100)?;
    let unit = 10_u64.pow(digits.ilog10() - 1);
    let rounded = (digits + unit / 2) / unit * unit;
    let decimals = number.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let value = rounded as f64 / 10_f64.powi(decimals as i32);
    Some(match decimals.saturating_sub(rounded.ilog10() as usize - 1) {
        0 => separate_thousands(&format!("{value:.0}")),
        shown => format!("{value:.shown$}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_keep_two_significant_digits() {
        for (cell, rounded) in [
            ("20,175 → 85,895 (4.26x)", "20,000 → 86,000 (4.3x)"),
            ("24 → 94,821 (3950.89x)", "24 → 95,000 (4,000x)"),
            ("10.09 % → 3.00 % (0.30x)", "10 % → 3.0 % (0.30x)"),
            ("9.97 → 0.868 (0.09x)", "10 → 0.87 (0.09x)"),
            ("2,400 → 0.380 (0.000158x)", "2,400 → 0.38 (0.00016x)"),
            ("– → 0.999", "– → 1.0"),
            ("0 → 0", "0 → 0"),
            ("", ""),
        ] {
            assert_eq!(two_digits(cell), rounded);
        }
    }
}
