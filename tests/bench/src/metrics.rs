//! Reads Prometheus' text format.

/// The sum of the samples of a metric, whatever their labels.
pub fn sum(text: &str, name: &str) -> Result<f64, String> {
    let sample = |line: &str| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        value.parse::<f64>().ok().filter(|_| labels.is_empty() || labels.starts_with('{'))
    };
    text.lines().filter_map(sample).reduce(|sum, value| sum + value).ok_or_else(|| format!("no metric {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_chosen_by_their_whole_name() {
        let text = "# HELP a 100\na{verb=\"get\",type=\"b c\"} 1.5\na{verb=\"put\"} 2e1\na_count 7\n";
        assert_eq!([sum(text, "a"), sum(text, "a_count")], [Ok(21.5), Ok(7.0)]);
        assert!(sum(text, "b").is_err());
    }
}
