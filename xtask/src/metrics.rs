//! Checks that every metric of a member is written somewhere: one that stays 0 makes a dashboard show a server that
//! does nothing.

use std::fs;
use std::path::Path;

use crate::sources;

/// The macro call that declares the metrics, one `name: Kind` each.
const DECLARATIONS: &str = "crates/telemetry/src/metrics.rs";

pub fn check(root: &Path) -> Result<(), String> {
    let text = fs::read_to_string(root.join(DECLARATIONS)).map_err(|error| format!("{DECLARATIONS}: {error}"))?;
    let mut code = String::new();
    for folder in ["server/src", "crates/front/src", "crates/member/src", "crates/telemetry/src"] {
        // Spaces are left out, because a call may continue on the next line.
        code.extend(sources::read(&root.join(folder))?.values().flat_map(|module| module.split_whitespace()));
    }

    let metrics = declared(&text);
    if metrics.len() < 40 {
        return Err(format!(
            "{DECLARATIONS} seems to declare only {} metrics: adapt xtask/src/metrics.rs",
            metrics.len()
        ));
    }
    match metrics.iter().find(|name| !is_written(&code, name)) {
        Some(name) => Err(format!("nothing writes the metric `{name}`: count it where it happens, or remove it")),
        None => Ok(()),
    }
}

fn declared(text: &str) -> Vec<&str> {
    let (_, declarations) = text.split_once("\nmetrics! {\n").unwrap_or_default();
    let declarations = declarations.split("\n}\n").next().unwrap_or_default();
    let kinds = ["Counter", "Gauge", "Histogram"];
    let named = declarations.lines().filter_map(|line| line.trim().split_once(": "));
    named.filter(|(_, rest)| kinds.iter().any(|kind| rest.starts_with(kind))).map(|(name, _)| name).collect()
}

fn is_written(code: &str, name: &str) -> bool {
    ["add", "increment", "observe", "set"].iter().any(|method| code.contains(&format!(".{name}.{method}")))
        || code.contains(&format!("timed(&metrics.{name},"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_must_be_written() {
        let text = "x\nmetrics! {\n    /// Help.\n    puts: Counter = \"a\" as counter;\n    took: Histogram(B) =\n}\n\
            fn x() {}\n";
        assert_eq!(declared(text), ["puts", "took"]);
        assert!(is_written("self.puts.add(1)", "puts") && !is_written("other_puts.value()", "puts"));
    }
}
