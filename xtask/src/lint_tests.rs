//! Shows that each of our own lints can fail. A test writes a small repository, plants a fault in it, and requires that
//! the lint names this fault.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::cargo::{cargo, output, workspace_root};
use crate::{book, circles, installation, map, metrics, packages, pictures, readme, width};

type Lint = fn(&Path) -> Result<(), String>;

struct Tree(TempDir);

impl Tree {
    fn new(files: &[(&str, &str)]) -> Self {
        let tree = Self(TempDir::new().expect("a temporary folder"));
        for (name, text) in files {
            tree.write(name, text);
        }
        tree
    }

    fn root(&self) -> &Path {
        self.0.path()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.root().join(name);
        fs::create_dir_all(path.parent().expect("a file has a folder")).expect("the tree is writable");
        fs::write(path, text).expect("the tree is writable");
    }

    /// Asserts that the lint passes, and that it fails with `expected` while `to` replaces `from` in the file.
    #[track_caller]
    fn assert_finds(&self, lint: Lint, file: &str, (from, to): (&str, &str), expected: &str) {
        assert_eq!(lint(self.root()), Ok(()));
        let original = fs::read_to_string(self.root().join(file)).expect("the file exists");

        self.write(file, &original.replace(from, to));
        let error = lint(self.root()).expect_err(to);
        assert!(error.contains(expected), "{error}");
        self.write(file, &original);
    }
}

/// A workspace with a client, a server, and empty crates in the place of their optional libraries.
fn workspace() -> Tree {
    let tree = Tree::new(&[
        ("Cargo.toml", "[workspace]\nresolver = '2'\nmembers = ['client', 'server']\n"),
        ("ARCHITECTURE.md", "### `client`\n### `server`\n### `age`\n### `aws-lc-sys`\n### `object_store`\n"),
        ("VERSIONS.md", "Rust 1.88"),
    ]);
    let client = "[features]\ntls-no-provider = []\n[dependencies]\n\
        aws-lc-sys = { path = '../aws-lc-sys', version = '=1.0.0', optional = true }";
    let server = "[features]\ndefault = ['age', 'object_store']\n[dependencies]\n\
        aws-lc-sys = { path = '../aws-lc-sys', version = '=1.0.0' }\n\
        age = { path = '../age', version = '=1.0.0', optional = true }\n\
        object_store = { path = '../object_store', version = '=1.0.0', optional = true }";
    let package = "[package]\nversion = '1.0.0'\nedition = '2021'\nrust-version = '1.88'\ndescription = 'x'\n\
        license = 'MIT'\nreadme = 'LICENSE'\nkeywords = ['x']\ncategories = ['x']";

    for (name, sections) in
        [("kvorum-client", client), ("kvorum-server", server), ("age", ""), ("aws-lc-sys", ""), ("object_store", "")]
    {
        let folder = name.trim_start_matches("kvorum-");
        tree.write(&format!("{folder}/Cargo.toml"), &format!("{package}\nname = '{name}'\n{sections}\n"));
        tree.write(&format!("{folder}/LICENSE"), "");
        tree.write(&format!("{folder}/src/lib.rs"), "//! Rust 1.88");
    }
    output(cargo(&["generate-lockfile", "--offline"]).current_dir(tree.root())).expect("the workspace is valid");
    tree
}

#[cfg(feature = "codegen")]
#[test]
fn stale_generated_code_is_found() {
    use crate::codegen;

    let proto = "crates/api/proto/a.proto";
    let tree = Tree::new(&[(proto, "syntax = 'proto3'; package a; message M { bool old = 1; }")]);
    codegen::write_code(tree.root()).expect("the code is generated");
    tree.assert_finds(codegen::check, proto, ("old", "new"), "a.rs is stale");
    tree.assert_finds(codegen::check, "crates/api/src/generated/descriptors.rs", ("old", "new"), "descriptors.rs is");
}

#[test]
fn a_library_that_an_installation_would_build_twice_is_found() {
    let manifest = |name: &str, together: &str| {
        format!(
            "[package]\nname = '{name}'\n[features]\ntogether = [{together}]\n[dependencies]\n\
             shared = {{ path = '../shared' }}\n"
        )
    };
    let tree = Tree::new(&[
        ("Cargo.toml", "[workspace]\nresolver = '2'\nmembers = ['ctl', 'server']\n"),
        ("ctl/Cargo.toml", &manifest("kvorum-ctl", "'shared/more'")),
        ("server/Cargo.toml", &manifest("kvorum-server", "'shared/more'")),
        ("shared/Cargo.toml", "[package]\nname = 'shared'\n[features]\nmore = []\n"),
        ("ctl/src/lib.rs", ""),
        ("server/src/lib.rs", ""),
        ("shared/src/lib.rs", ""),
    ]);
    output(cargo(&["generate-lockfile", "--offline"]).current_dir(tree.root())).expect("the workspace is valid");
    tree.assert_finds(installation::check, "server/Cargo.toml", ("'shared/more'", ""), "kvorum-server builds shared");
}

#[test]
fn a_crate_that_the_map_lacks_is_found() {
    workspace().assert_finds(map::check, "ARCHITECTURE.md", ("### `server`", ""), "no section \"### `server`\"");
}

#[test]
fn an_unlisted_page_and_a_dead_link_are_found() {
    let tree = Tree::new(&[
        ("docs/SUMMARY.md", "[A](deep/a.md)"),
        ("docs/deep/a.md", "# Title"),
        ("README.md", "[A](docs/deep/a.md#title)"),
    ]);
    tree.assert_finds(book::check, "docs/SUMMARY.md", ("[A](deep/a.md)", ""), "lists docs/deep/a.md 0 times");
    tree.assert_finds(book::check, "README.md", ("a.md", "b.md"), "b.md#title does not exist");
    tree.assert_finds(book::check, "docs/deep/a.md", ("Title", "Other"), "names no heading");
}

#[test]
fn a_page_that_differs_from_its_source_is_found() {
    let tree = Tree::new(&[
        ("README.md", "[zh](README.zh-CN.md)\n| <!-- put: p99 ms --> | 2 ms | 1 ms |\n"),
        ("README.zh-CN.md", "[en](README.md)\n| <!-- put: p99 ms --> | 2 ms | 1 ms |\n"),
        ("docs/performance.md", "| case | p99 ms |\n| `put` | 2 → 1 |\n"),
        ("docs/start.md", "[zh](zh/start.md)"),
        ("docs/zh/start.md", "[en](../start.md)"),
        ("docs/migration.md", "[zh](zh/migration.md) `old`"),
        ("docs/zh/migration.md", "[en](../migration.md) `old`"),
        ("client/examples/readme.rs", "old\n"),
        ("client/README.md", "```rust\nold\n```"),
        ("docs/copy.md", "\n<!-- test: copy of client/examples/readme.rs -->\n```rust\nold\n```"),
    ]);
    tree.assert_finds(readme::check, "docs/migration.md", ("old", "new"), "docs/zh/migration.md differ");
    tree.assert_finds(readme::check, "docs/performance.md", ("2 →", "3 →"), "README.md has other figures");
    tree.assert_finds(readme::check, "client/README.md", ("old", "new"), "is not the program in client/README.md");
    tree.assert_finds(readme::check, "docs/copy.md", ("old", "new"), "docs/copy.md: the copy of");
}

#[test]
fn a_stale_picture_is_found() {
    let measured = fs::read_to_string(workspace_root().join(pictures::MEASURED)).expect("the page exists");
    let tree = Tree::new(&[(pictures::MEASURED, &measured)]);
    pictures::write(tree.root()).expect("the pictures are drawn");
    tree.assert_finds(pictures::check, pictures::MEASURED, ("→ ", "→ 1"), "docs/speed.svg is stale");
    tree.assert_finds(pictures::check, "docs/member.svg", ("rect", "circle"), "docs/member.svg is stale");
}

#[test]
fn an_incomplete_package_is_found() {
    let tree = workspace();
    tree.assert_finds(packages::check, "age/Cargo.toml", ("description = 'x'", ""), "description is missing");
    tree.assert_finds(packages::check, "VERSIONS.md", ("1.88", "1.80"), "does not name the oldest supported Rust");
}

#[test]
fn a_library_that_cannot_be_left_out_is_found() {
    let change = ("optional = true", "optional = false");
    workspace().assert_finds(packages::check_optional, "client/Cargo.toml", change, "depends on [\"aws-lc-sys\"]");
}

#[test]
fn a_circle_is_found_wherever_its_import_stands() {
    let tree = Tree::new(&[
        ("crates/x/src/lib.rs", "mod a;\npub mod latest;\n"),
        ("crates/x/src/a.rs", "#[cfg(test)]\nmod tests;\n// use crate::latest::B;\n// Here.\n"),
        ("crates/x/src/a/tests.rs", "use crate::latest::B;\n"),
        ("crates/x/src/latest.rs", "use crate::a::A;\n"),
        ("tests/README.md", ""),
    ]);
    let lint: Lint = |root| circles::check_except(root, &[]);
    for import in [
        "use crate::latest::B;",
        "#[cfg(test)]\nmod more {}\nuse super::latest::B;",
        "fn f() { g(\"http://a\", crate::latest::B); }",
        "fn f() { let cause = crate::latest::B; }",
    ] {
        tree.assert_finds(lint, "crates/x/src/a.rs", ("// Here.", import), "in a circle: a, latest");
    }

    tree.write("crates/x/src/a.rs", "use crate::latest::B;");
    let lint: Lint = |root| circles::check_except(root, &[("x", &["a", "latest"], "a reason")]);
    tree.assert_finds(lint, "crates/x/src/a.rs", ("crate", "other"), "a, latest is gone");
}

#[test]
fn a_metric_that_only_tests_or_comments_write_is_found() {
    let for_each_metric = |line: &str| (0..40).map(|number| line.replace('N', &number.to_string())).collect::<String>();
    let tree = Tree::new(&[
        ("crates/telemetry/src/lib.rs", "mod metrics;\n"),
        ("crates/telemetry/src/metrics.rs", &format!("\nmetrics! {{\n{}}}\n", for_each_metric("mN: Counter;\n"))),
        ("server/src/lib.rs", &format!("#[cfg(test)]\nmod tests;\n{}", for_each_metric("all.mN.increment();\n"))),
        ("crates/front/src/lib.rs", ""),
        ("crates/member/src/lib.rs", ""),
        ("server/src/tests.rs", "mod more;\n"),
        ("server/src/tests/more.rs", "all.m7.increment();\n"),
    ]);
    for writer in ["other", "// all.m7", "#[cfg(test)]\nall.m7"] {
        tree.assert_finds(metrics::check, "server/src/lib.rs", ("all.m7", writer), "nothing writes the metric `m7`");
    }
}

#[test]
fn a_long_line_is_found() {
    let tree = Tree::new(&[("server/src/lib.rs", &format!("\n// {}\n", "x".repeat(117)))]);
    tree.assert_finds(width::check, "server/src/lib.rs", ("//", "///"), "server/src/lib.rs:2");
}
