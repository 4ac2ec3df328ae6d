//! Checks that no modules import each other in a circle, except for those in [`EXPLAINED`]. Modules are compared with
//! their siblings; the imports of a folder and of its file count for both. A module and its own submodules may import
//! each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::sources::{self, Modules};

/// A circle that is allowed: its folder, its modules, and the reason.
type Explained = (&'static str, &'static [&'static str], &'static str);

const EXPLAINED: &[Explained] = &[
    (
        "store",
        &["apply", "auth", "kv", "open", "reader", "reply", "shared"],
        "one state behind one writer and many readers",
    ),
    ("store", &["decode", "request_v2"], "requests of etcd's old API are requests within requests"),
    ("store", &["keyspace", "member"], "a member knows how it is stored"),
    ("store/kv", &["pending", "txn", "write"], "transactions nest, and what they read is answered later"),
    (
        "watch",
        &["catch_up", "encode", "hub", "outbox", "publisher", "state", "stream"],
        "the hub of a thread and the streams that it serves",
    ),
];

/// For each folder, its modules with the siblings that they import.
type Imports = BTreeMap<Vec<String>, BTreeMap<String, BTreeSet<String>>>;

pub fn check(root: &Path) -> Result<(), String> {
    check_except(root, EXPLAINED)
}

pub fn check_except(root: &Path, explained: &[Explained]) -> Result<(), String> {
    let mut found = BTreeSet::new();
    let folders = [".", "crates", "tests"].map(|folder| fs::read_dir(root.join(folder)));
    for entry in
        folders.into_iter().collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?.into_iter().flatten()
    {
        let path = entry.map_err(|error| error.to_string())?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !path.join("src").is_dir() {
            continue;
        }
        let modules = sources::read(&path.join("src"))?;
        for (folder, imports) in imports(&modules) {
            let place = std::iter::once(name.clone()).chain(folder).collect::<Vec<_>>().join("/");
            found.extend(circles(&imports).into_iter().map(|circle| (place.clone(), circle)));
        }
    }
    compare(&found, explained)
}

fn compare(found: &BTreeSet<(String, Vec<String>)>, explained: &[Explained]) -> Result<(), String> {
    let is_same =
        |(place, circle, _): &Explained, found: &(String, Vec<String>)| found.0 == *place && found.1 == *circle;
    if let Some((place, circle)) = found.iter().find(|circle| !explained.iter().any(|known| is_same(known, circle))) {
        return Err(format!(
            "modules of {place} import each other in a circle: {}. Move what they share into a module of its own",
            circle.join(", ")
        ));
    }
    match explained.iter().find(|known| !found.iter().any(|circle| is_same(known, circle))) {
        Some((place, circle, _)) => Err(format!(
            "the circle {place}: {} is gone: remove it from EXPLAINED in xtask/src/circles.rs",
            circle.join(", ")
        )),
        None => Ok(()),
    }
}

fn imports(modules: &Modules) -> Imports {
    let mut imports = Imports::new();
    for (module, text) in modules {
        for path in paths(text) {
            let Some(target) = target(module, &path, modules) else { continue };
            let common = module.iter().zip(&target).take_while(|(one, other)| one == other).count();
            if common < module.len() && common < target.len() {
                let siblings = imports.entry(module[..common].to_vec()).or_default();
                siblings.entry(module[common].clone()).or_default().insert(target[common].clone());
            }
        }
    }
    imports
}

/// The module that a path refers to.
fn target(module: &[String], path: &[String], modules: &Modules) -> Option<Vec<String>> {
    let mut target = match path.first()?.as_str() {
        "crate" => path[1..].to_vec(),
        "super" => {
            let levels = path.iter().take_while(|part| *part == "super").count();
            [&module[..module.len().checked_sub(levels)?], &path[levels..]].concat()
        }
        _ => [module, path].concat(),
    };
    while !target.is_empty() && !modules.contains_key(&target) {
        target.pop();
    }
    (!target.is_empty()).then_some(target)
}

/// All paths in a module's text: those of `use` declarations, expanded, and others that begin with `crate` or `super`.
fn paths(text: &str) -> Vec<Vec<String>> {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == ':';
    let mut paths = Vec::new();
    for (start, keyword) in text.match_indices("use ").filter(|(start, _)| !text[..*start].ends_with(is_part)) {
        let tree = text[start + keyword.len()..].split(';').next().unwrap_or_default();
        expand(&[], tree, &mut paths);
    }

    let words = text.split(|letter| !is_part(letter));
    let named = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    paths.extend(named.map(|word| word.split("::").map(str::to_owned).collect()));
    paths
}

/// Expands `a::{b, c::d}` to `a::b` and `a::c::d`.
fn expand(above: &[String], tree: &str, paths: &mut Vec<Vec<String>>) {
    let tree = tree.trim();
    let (head, group) = tree.split_once('{').map_or((tree, None), |(head, group)| (head, Some(group)));
    let head = head.split(" as ").next().unwrap_or_default().trim();
    let parts = head.split("::").filter(|part| !part.is_empty()).map(str::to_owned);
    let path: Vec<String> = above.iter().cloned().chain(parts).collect();
    let Some(group) = group else { return paths.push(path) };
    let mut depth = 0;
    let mut from = 0;
    let group = group.strip_suffix('}').unwrap_or(group);
    for (position, letter) in group.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                expand(&path, &group[from..position], paths);
                from = position + 1;
            }
            _ => {}
        }
    }
    if !group[from..].trim().is_empty() {
        expand(&path, &group[from..], paths);
    }
}

/// Groups of modules in which each one reaches all others.
fn circles(imports: &BTreeMap<String, BTreeSet<String>>) -> Vec<Vec<String>> {
    let reached = |from: &String| {
        let mut seen = BTreeSet::new();
        let mut next = vec![from];
        while let Some(module) = next.pop() {
            next.extend(imports.get(module).into_iter().flatten().filter(|found| seen.insert((*found).clone())));
        }
        seen
    };
    let all: BTreeMap<&String, BTreeSet<String>> = imports.keys().map(|module| (module, reached(module))).collect();
    let mut circles = BTreeSet::new();
    for (module, seen) in &all {
        if seen.contains(*module) {
            let is_in = |other: &&String| all.get(*other).is_some_and(|back| back.contains(*module));
            circles.insert(seen.iter().filter(is_in).cloned().collect::<Vec<_>>());
        }
    }
    circles.into_iter().filter(|circle| circle.len() > 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(modules: &[(&str, &str)]) -> Vec<Vec<String>> {
        let path = |name: &str| name.split('/').map(str::to_owned).collect::<Vec<_>>();
        let modules = modules.iter().map(|(name, text)| (path(name), (*text).to_owned())).collect();
        imports(&modules).values().flat_map(circles).collect()
    }

    #[test]
    fn circles_are_found_for_every_form_of_import() {
        let b = ("b", "use super::{c::{self, X}, d};");
        let c = ("c", "fn f() { crate::a::deep::g() }");
        assert_eq!(found(&[("a", "use crate::b::Y;"), ("a/deep", ""), b, c, ("d", "")]), [["a", "b", "c"]]);
        assert_eq!(found(&[("a", "use other::b::Y;"), ("a/deep", ""), b, c]), Vec::<Vec<String>>::new());
        assert_eq!(found(&[("a", "use deep::Z;"), ("a/deep", "use super::Y;")]), Vec::<Vec<String>>::new());
    }
}
