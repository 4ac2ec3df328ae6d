//! Renders values with the Helm chart of the last release and with today's, and compares the results. Today's chart
//! must render all that the release's did, keep what Kubernetes cannot change, and start that release's programs only
//! with flags that they have.
//!
//! `charts/COMMIT.txt` has the values, and is never changed to make a test pass. A line has the arguments of `helm
//! template`. It may end with `=>` and either `refused` or a part of the warning that today's chart gives.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_interop::releases::Release;
use kvorum_testkit::{Folder, tools};
use serde_json::{Value, json};

use crate::lists;

const CHART: &str = "packaging/kubernetes";

/// The template of a chart that turns its file `objects.yaml` into one line of JSON.
const CONVERTER: &str = r#"{{- $objects := list }}
{{- range splitList "\n---\n" (.Files.Get "objects.yaml") }}{{ $objects = append $objects (fromYaml .) }}{{ end }}
objects: {{ toJson $objects }}"#;

#[test]
#[ignore = "needs helm"]
fn the_values_of_the_last_release_keep_their_effect() {
    let Some(helm) = Helm::find() else { return };
    let release = Release::previous();
    let Some(chart) = tools::or_skip(helm.unpack_chart(&release)) else { return };
    let flags = flags_of_last_release();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("charts/{}.txt", release.commit));

    let mut faults = Vec::new();
    for line in fs::read_to_string(file).expect("the release has values").lines().filter(|line| !line.starts_with('#'))
    {
        if let Err(fault) = compare(&helm, &chart, line, &flags) {
            faults.push(format!("{line}\n    {fault}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn compare(helm: &Helm, chart: &Path, line: &str, flags: &BTreeSet<String>) -> Result<(), String> {
    let (arguments, expected) = line.split_once(" => ").unwrap_or((line, ""));
    let earlier = helm.template(chart, arguments);
    let today = helm.template(&tools::workspace_root().join(CHART), arguments);
    if expected == "refused" {
        return if earlier.is_err() && today.is_err() { Ok(()) } else { Err("a chart accepts it".to_owned()) };
    }
    let (earlier, today) = (helm.objects(&earlier?), today?);
    let is_warned = today.lines().any(|line| line.starts_with("# WARNING") && line.contains(expected));

    let today = helm.objects(&today);
    for object in &today {
        check_pod(&object["spec"]["template"]["spec"], flags)?;
    }
    let today: Vec<Value> = today.into_iter().map(effect).collect();
    for object in earlier.into_iter().map(effect).filter_map(without_support_for_old_images) {
        let name = format!("{} {}", object["kind"], object["metadata"]["name"]);
        let is_same =
            |other: &&Value| ["/kind", "/metadata/name"].iter().all(|at| other.pointer(at) == object.pointer(at));
        let successor = today.iter().find(is_same).ok_or(format!("{name} is missing"))?;
        check_included(&object, successor, &name)?;
        for field in ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"] {
            // Each must include the other.
            check_included(&successor["spec"][field], &object["spec"][field], &format!("{name}: the earlier {field}"))?;
        }
    }
    if is_warned || expected.is_empty() { Ok(()) } else { Err("the warning is missing".to_owned()) }
}

/// An object without what may differ between releases, and with the server's own settings in one form.
fn effect(mut object: Value) -> Value {
    remove(&mut object, "/metadata/labels", "helm.sh/chart");
    remove(&mut object, "/spec/volumeClaimTemplates/0", "apiVersion");
    remove(&mut object, "/spec/volumeClaimTemplates/0", "kind");
    match object["kind"].as_str().unwrap_or_default() {
        // The data are random. The type keeps `helm template` from replacing the authority of a running cluster.
        "Secret" => ["data", "type"].into_iter().for_each(|field| remove(&mut object, "", field)),
        // Alerts may improve, and a relabeling gives their job the same name.
        "PrometheusRule" => remove(&mut object, "", "spec"),
        "PodMonitor" => remove(&mut object, "/spec", "jobLabel"),
        // A job's name may end with a hash.
        "Job" => {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            object["metadata"]["name"] = name.split('-').take(2).collect::<Vec<_>>().join("-").into();
        }
        "StatefulSet" => flags_to_variables(&mut object["spec"]["template"]["spec"]["containers"][0]),
        _ => {}
    }
    object
}

/// If the image's tag names no release, chart 0.4.0 allows for programs before 0.2: it adds a job that enables
/// authentication, and root's password in a variable, and makes the password's file optional.
fn without_support_for_old_images(mut object: Value) -> Option<Value> {
    if let Some(Value::Array(variables)) = object.pointer_mut("/spec/template/spec/containers/0/env") {
        variables.retain(|variable| variable["name"] != "KVORUMCTL_PASSWORD");
    }
    if let Some(Value::Array(volumes)) = object.pointer_mut("/spec/template/spec/volumes") {
        let has_password = |volume: &&mut Value| volume["secret"]["items"][0]["path"] == "root";
        volumes.iter_mut().filter(has_password).for_each(|volume| remove(volume, "/secret", "optional"));
    }
    (object["kind"] != "Job" || object["metadata"]["name"] != "db-auth").then_some(object)
}

fn remove(object: &mut Value, parent: &str, field: &str) {
    if let Some(Value::Object(fields)) = object.pointer_mut(parent) {
        fields.remove(field);
    }
}

/// Replaces the flags for which chart 0.4.0 may give variables by those variables, which they override.
fn flags_to_variables(container: &mut Value) {
    let mut command = Vec::new();
    let mut variables = list(&container["env"]).to_vec();
    for word in list(&container["command"]).iter().filter_map(Value::as_str) {
        let (flag, value) = word.split_once('=').unwrap_or((word, "true"));
        if ["--auto-repair", "--require-auth", "--root-password-file"].contains(&flag) {
            let name = format!("KVORUM{}", flag[1..].replace('-', "_").to_uppercase());
            variables.retain(|variable| variable["name"] != name);
            variables.push(json!({"name": name, "value": value}));
        } else {
            command.push(word);
        }
    }
    // As one text, because the order counts.
    container["command"] = command.join(" ").into();
    container["env"] = variables.into();
}

/// Checks that `whole` has every field and item of `part`.
fn check_included(part: &Value, whole: &Value, path: &str) -> Result<(), String> {
    match part {
        Value::Null => Ok(()),
        Value::Object(fields) => {
            fields.iter().try_for_each(|(name, value)| check_included(value, &whole[name], &format!("{path}.{name}")))
        }
        Value::Array(items) => match (&items[..], list(whole)) {
            ([item], [other]) => check_included(item, other, path),
            (items, others) => items.iter().try_for_each(|item| {
                let is_included = others.iter().any(|other| check_included(item, other, path).is_ok());
                if is_included { Ok(()) } else { Err(format!("{path} lacks {item}")) }
            }),
        },
        _ if part == whole => Ok(()),
        _ => Err(format!("{path} is {whole}, not {part}")),
    }
}

/// Checks that Kubernetes finds no name twice in a pod, and that its programs have the flags in its command.
fn check_pod(pod: &Value, flags: &BTreeSet<String>) -> Result<(), String> {
    let container = &pod["containers"][0];
    for (items, key) in
        [(&pod["volumes"], "name"), (&container["volumeMounts"], "mountPath"), (&container["env"], "name")]
    {
        if list(items).iter().map(|item| item[key].as_str()).collect::<BTreeSet<_>>().len() < list(items).len() {
            return Err(format!("a {key} is repeated in {items}"));
        }
    }

    // `kvorumctl member start` has the server's command after `--`.
    let words: Vec<&str> = list(&container["command"]).iter().filter_map(Value::as_str).collect();
    for command in words.split(|word| *word == "--").filter(|command| !command.is_empty()) {
        let subject = if command[0] == "kvorum" { "kvorum".to_owned() } else { command[..3].join(" ") };
        for flag in command.iter().filter(|word| word.starts_with("--")).filter_map(|word| word.split('=').next()) {
            let is_global = command[0] == "kvorumctl" && flags.contains(&format!("kvorumctl options {flag}"));
            if !is_global && !flags.contains(&format!("{subject} {flag}")) {
                return Err(format!("`{subject}` of that release lacks {flag}"));
            }
        }
    }
    Ok(())
}

/// What the release offers, such as `kvorum --name`.
fn flags_of_last_release() -> BTreeSet<String> {
    lists::of_last_release().iter().map(|(subject, item)| format!("{subject} {}", item.trim_end_matches('='))).collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

struct Helm {
    program: PathBuf,
    home: Folder,
}

impl Helm {
    /// None if the test must be skipped.
    fn find() -> Option<Helm> {
        let helm = Helm { program: tools::or_skip(tools::program("helm"))?, home: Folder::new() };
        let converter = helm.home.join("converter");
        fs::create_dir_all(converter.join("templates")).expect("the folder is writable");
        let description = "{apiVersion: v2, name: converter, version: 1.0.0}";
        for (file, text) in [("Chart.yaml", description), ("templates/objects.yaml", CONVERTER)] {
            fs::write(converter.join(file), text).expect("the folder is writable");
        }
        Some(helm)
    }

    /// Takes the chart of a release from the git history.
    fn unpack_chart(&self, release: &Release) -> Result<PathBuf, String> {
        let commit = &release.commit;
        let archive = self.home.join(format!("{commit}.tgz"));
        let mut git = Command::new(tools::program("git")?);
        git.current_dir(tools::workspace_root()).args(["archive", "--prefix=kvorum/", &format!("{commit}:{CHART}")]);
        tools::run(git.arg("--output").arg(&archive))?;
        Ok(archive)
    }

    fn template(&self, chart: &Path, arguments: &str) -> Result<String, String> {
        let mut helm = Command::new(&self.program);
        tools::run(helm.env_clear().env("HOME", self.home.path()).arg("template").args(arguments.split(' ')).arg(chart))
    }

    fn objects(&self, rendered: &str) -> Vec<Value> {
        let converter = self.home.join("converter");
        fs::write(converter.join("objects.yaml"), rendered).expect("the folder is writable");
        let printed = self.template(&converter, "converter").expect("the objects are converted");
        let line = printed.lines().find_map(|line| line.strip_prefix("objects: ")).expect("the line is rendered");
        let objects: Vec<Value> = serde_json::from_str(line).expect("the line is JSON");
        assert!(objects.iter().all(|object| object["kind"].is_string()), "{line}");
        objects
    }
}
