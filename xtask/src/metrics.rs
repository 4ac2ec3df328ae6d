//! Checks that every metric of a member is written somewhere: one that stays 0 makes a dashboard show a server that
//! does nothing.

use std::fs;
use std::path::Path;

/// The macro call that declares the metrics, one `name: Kind` each.
const DECLARATIONS: &str = "crates/telemetry/src/metrics.rs";

pub fn check(root: &Path) -> Result<(), String> {
    let text = fs::read_to_string(root.join(DECLARATIONS)).map_err(|error| format!("{DECLARATIONS}: {error}"))?;
    let mut code = String::new();
    read_code(&root.join("server/src"), &mut code)?;
    read_code(&root.join("crates/telemetry/src"), &mut code)?;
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

/// Appends all code without tests, and without spaces, because a call may continue on the next line.
fn read_code(folder: &Path, code: &mut String) -> Result<(), String> {
    for entry in fs::read_dir(folder).map_err(|error| error.to_string())? {
        let path = entry.map_err(|error| error.to_string())?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            read_code(&path, code)?;
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            code.extend(shipped.split_whitespace());
        }
    }
    Ok(())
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
