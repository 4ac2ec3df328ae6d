//! The libraries that are linked into the programs: their licences, and a bill of materials.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_base::calendar::utc_text;
use serde_json::{Value, json};

use super::programs::Platform;
use crate::cargo::{cargo, output, workspace_root};

/// A library that is linked into a program.
pub struct Library {
    pub name: String,
    pub version: String,
    /// As an SPDX expression.
    pub licence: String,
    /// SHA-256 of the package in the registry; none for what does not come from there.
    pub checksum: Option<String>,
    /// Files with licences, copyright and notices, by their path in the package.
    pub texts: BTreeMap<String, String>,
}

/// The libraries in the programs, without those that only take part in the build, and without Kvorum's own.
pub fn libraries(metadata: &Value, platform: &Platform) -> Result<Vec<Library>, String> {
    let tree = output(
        cargo(&["tree", "--target", &platform.triple])
            .args(["--locked", "--edges", "normal,no-proc-macro", "--prefix", "none", "--format", "{p}"])
            .args(["--package", "kvorum-server", "--package", "kvorum-ctl"]),
    )?;
    let linked: BTreeSet<(&str, &str)> = tree
        .lines()
        .filter_map(|line| {
            let mut words = line.split(' ');
            Some((words.next()?, words.next()?.strip_prefix('v')?))
        })
        .collect();
    let lock = fs::read_to_string(workspace_root().join("Cargo.lock")).map_err(|error| error.to_string())?;
    let packages = metadata["packages"].as_array().ok_or("cargo metadata lists no packages")?;
    let mut libraries = Vec::new();
    for package in packages.iter().filter(|package| package["source"].is_string()) {
        let text = |key: &str| package[key].as_str().unwrap_or_default().to_owned();
        let name = text("name");
        let version = text("version");
        if linked.contains(&(name.as_str(), version.as_str())) {
            let folder = Path::new(package["manifest_path"].as_str().unwrap_or_default()).parent();
            let mut texts = texts_below(folder.ok_or("a package has no folder")?)?;
            if texts.is_empty() && text("license") == "MIT" {
                let authors = package["authors"].as_array().into_iter().flatten().filter_map(Value::as_str);
                let copyright = authors.collect::<Vec<_>>().join(", ");
                texts.insert("Cargo.toml".to_owned(), format!("Copyright (c) {copyright}\n\n{MIT_TERMS}"));
            }
            let checksum = checksum(&lock, &name, &version);
            // An old way to write OR.
            let licence = text("license").replace(" / ", "/").replace('/', " OR ");
            libraries.push(Library { name, version, licence, checksum, texts });
        }
    }
    libraries.push(c_library(platform.compiler)?);
    libraries.sort_by(|left, right| (&left.name, &left.version).cmp(&(&right.name, &right.version)));
    Ok(libraries)
}

/// The GNU C library that a C compiler links.
fn c_library(compiler: &str) -> Result<Library, String> {
    let macros = output(Command::new(compiler).args(["-E", "-dM", "-include", "features.h", "-x", "c", "/dev/null"]))?;
    let number = |name: &str| {
        let value = macros.lines().find_map(|line| line.strip_prefix(&format!("#define {name} ")));
        value.ok_or_else(|| format!("the C library of {compiler} is not glibc"))
    };
    let text = include_str!("../../../packaging/LGPL-2.1.txt");
    Ok(Library {
        name: "glibc".to_owned(),
        version: format!("{}.{}", number("__GLIBC__")?, number("__GLIBC_MINOR__")?),
        licence: "LGPL-2.1-or-later".to_owned(),
        checksum: None,
        texts: BTreeMap::from([("COPYING.LIB".to_owned(), text.to_owned())]),
    })
}

/// The checksum of a package in Cargo.lock.
fn checksum(lock: &str, name: &str, version: &str) -> Option<String> {
    let head = format!("name = \"{name}\"\nversion = \"{version}\"\n");
    let (_, rest) = lock.split_once(&head)?;
    let entry = rest.split("\n\n").next()?;
    entry.lines().find_map(|line| Some(line.strip_prefix("checksum = \"")?.trim_end_matches('"').to_owned()))
}

/// The beginnings of names of files that must be passed on with a program.
const LICENCE_FILES: [&str; 6] = ["license", "licence", "copying", "copyright", "notice", "unlicense"];

/// Finds licences in a package, also those of C sources within it.
fn texts_below(package: &Path) -> Result<BTreeMap<String, String>, String> {
    let mut texts = BTreeMap::new();
    let mut folders = vec![package.to_owned()];
    while let Some(folder) = folders.pop() {
        let failed = |error| format!("{}: {error}", folder.display());
        for entry in fs::read_dir(&folder).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().to_lowercase();
            if entry.file_type().map_err(failed)?.is_dir() {
                folders.push(path);
            } else if LICENCE_FILES.iter().any(|beginning| name.starts_with(beginning)) {
                let text = fs::read(&path).map_err(failed)?;
                let path = path.strip_prefix(package).unwrap_or(&path).display().to_string();
                texts.insert(path, String::from_utf8_lossy(&text).replace("\r\n", "\n").trim().to_owned());
            }
        }
    }
    Ok(texts)
}

/// The terms of the MIT licence, for packages that only name it.
const MIT_TERMS: &str = "\
Permission is hereby granted, free of charge, to any person obtaining a copy of this software and \
associated documentation
files (the \"Software\"), to deal in the Software without restriction, including without limitation \
the rights to use, copy,
modify, merge, publish, distribute, sublicense, and/or sell copies of the Software, and to permit \
persons to whom the Software
is furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all copies or \
substantial portions of the Software.

THE SOFTWARE IS PROVIDED \"AS IS\", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT \
NOT LIMITED TO THE WARRANTIES
OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE \
AUTHORS OR COPYRIGHT HOLDERS BE
LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR \
OTHERWISE, ARISING FROM, OUT OF OR IN
CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.";

/// One text with all licences. Each different text is in it once, below the names of the libraries that it belongs to.
pub fn licences(libraries: &[Library]) -> Result<String, String> {
    let mut text = "Kvorum contains the following libraries, and Rust's standard library (MIT OR Apache-2.0). A \
        library without a text of its own offers the Apache License 2.0, which Kvorum has too: see LICENSE.\nTo use \
        another version of a library, change Cargo.lock, or the machine's C library, and build Kvorum again.\n\n"
        .to_owned();
    let mut users: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for Library { name, version, licence, texts, .. } in libraries {
        text.push_str(&format!("{name} {version}: {licence}\n"));
        if texts.is_empty() && !licence.contains("Apache-2.0") {
            return Err(format!("{name} {version} ({licence}) contains no licence"));
        }
        for (path, text) in texts {
            users.entry(text).or_default().push(format!("{name} {version} ({path})"));
        }
    }
    let mut sections: Vec<(Vec<String>, &str)> = users.into_iter().map(|(text, users)| (users, text)).collect();
    sections.sort();
    for (users, licence) in sections {
        text.push_str(&format!("\n{}\n{}\n\n{licence}\n", "=".repeat(80), users.join("\n")));
    }
    Ok(text)
}

/// The libraries as CycloneDX, which scanners for vulnerabilities read.
pub fn bill_of_materials(libraries: &[Library], version: &str, time: u64) -> String {
    let reference = |name: &str, version: &str| format!("{name}@{version}");
    let component = |library: &Library| {
        let Library { name, version, licence, checksum, .. } = library;
        let mut component = json!({
            "type": "library",
            "bom-ref": reference(name, version),
            "name": name,
            "version": version,
            "licenses": [{ "expression": licence }],
        });
        if let Some(checksum) = checksum {
            component["purl"] = format!("pkg:cargo/{name}@{version}").into();
            component["hashes"] = json!([{ "alg": "SHA-256", "content": checksum }]);
        } else {
            component["purl"] = format!("pkg:generic/{name}@{version}").into();
        }
        component
    };
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "timestamp": utc_text(UNIX_EPOCH + Duration::from_secs(time)),
            "component": {
                "type": "application",
                "bom-ref": reference("kvorum", version),
                "name": "kvorum",
                "version": version,
                "licenses": [{ "expression": "Apache-2.0" }],
            },
        },
        "components": libraries.iter().map(component).collect::<Vec<_>>(),
        "dependencies": [{
            "ref": reference("kvorum", version),
            "dependsOn": libraries.iter().map(|library| reference(&library.name, &library.version)).collect::<Vec<_>>(),
        }],
    });
    format!("{document:#}\n")
}
