//! What no upgrade may change: the names of objects, the volumes, and the certificate authority.

use std::path::PathBuf;
use std::process::Command;

use kvorum_interop::releases;
use kvorum_testkit::certificates::write;
use kvorum_testkit::tools;
use serde_json::{Value, json};

use super::manifests;
use super::release::{Release, block_of_manual, parent_chart};

/// Unpacks the chart of the last release from the git history. None if the test must be skipped.
fn previous_chart(release: &Release) -> Option<PathBuf> {
    let commit = releases::Release::previous().commit;
    let mut git = Command::new(tools::or_skip(tools::program("git"))?);
    git.current_dir(tools::workspace_root()).args(["archive", &commit, "packaging/kubernetes", "--output"]);
    let file = release.folder().join("chart.tar");
    tools::or_skip(tools::run(git.arg(&file)))?;
    let mut archive = tar::Archive::new(std::fs::File::open(file).expect("git has written the file"));
    archive.unpack(release.folder()).expect("the folder is writable");
    Some(release.folder().join("packaging/kubernetes"))
}

/// Lets the API server store cert-manager's objects, whatever their fields.
fn define_kinds_of_cert_manager(release: &Release) {
    for (kind, plural) in [("Issuer", "issuers"), ("Certificate", "certificates")] {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        release.create(&json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.cert-manager.io")},
            "spec": {
                "group": "cert-manager.io", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        }));
    }
    release.kubectl("wait --for=condition=Established --timeout=300s crd --all");
}

/// The name and the unique id of each object, without jobs and Helm's own secrets.
fn objects(release: &Release) -> String {
    let columns = "custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid";
    release.kubectl(&format!("get statefulsets,services,configmaps,secrets,pdb -l owner!=helm -o {columns}"))
}

fn pod(release: &Release) -> Value {
    release.get("statefulset/db")["spec"]["template"]["spec"].take()
}

/// What clients and members must keep: the authority, root's certificate, and the members' key.
fn credentials(release: &Release) -> [Value; 4] {
    let data = |secret| release.get(&format!("secret/{secret}"))["data"].take();
    let member = data("db-member");
    [data("db-authority"), data("db-user-root"), member["ca.crt"].clone(), member["tls.key"].clone()]
}

#[tokio::test]
async fn a_release_of_the_previous_chart_keeps_its_objects_members_and_authority() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    let Some(chart) = previous_chart(&release) else { return };
    release.chart = chart;
    // Kubernetes stores the size as 1Gi.
    let members = release.set("auth.enabled=true,global.storageClass=fast,volume.size=1024Mi").await;
    release.node.exec("db-0", "kvorumctl put greeting hello").check(0, &[]);
    release.report_ready(3);
    let before = (objects(&release), credentials(&release));
    let claims = |release: &Release| release.get("statefulset/db")["spec"]["volumeClaimTemplates"].take();
    let earlier_claims = claims(&release);
    let certificate = |release: &Release| release.get("secret/db-member")["data"]["tls.crt"].take();
    let earlier_certificate = certificate(&release);

    release.chart = manifests::folder();
    assert_eq!(release.set("members=3").await, members);
    release.check_key("db-2");
    assert_eq!((objects(&release), credentials(&release)), before);
    assert_eq!(claims(&release), earlier_claims);
    assert_eq!(certificate(&release), earlier_certificate);

    let chart = release.chart.display();
    release.helm(&format!("upgrade db {chart} --reset-then-reuse-values")).expect("the new defaults fit too");
    assert_eq!(certificate(&release), earlier_certificate);
    assert_eq!((objects(&release), credentials(&release)), before);

    // The members' certificate gets further names once, for the same key.
    release.apply("tls.extraHosts={db.example.org}").expect("it is upgraded");
    let with_all_names = certificate(&release);
    assert_ne!(with_all_names, earlier_certificate);
    release.apply("members=3").expect("it is upgraded");
    assert_eq!(certificate(&release), with_all_names);
    assert_eq!((objects(&release), credentials(&release)), before);
}

#[tokio::test]
async fn the_pods_keep_the_variable_while_the_password_is_stored_with_a_line_break() {
    let steps = [("secret\n", "KVORUMCTL_PASSWORD"), ("secret", "KVORUMCTL_PASSWORD_FILE")];
    assert_variables_after_upgrades("secret\n", &steps).await;
}

/// A member that reads the file leaves the line break out of the password.
#[tokio::test]
async fn the_pods_keep_reading_the_password_from_its_file() {
    let steps = [("secret\n", "KVORUMCTL_PASSWORD_FILE"), ("secret", "KVORUMCTL_PASSWORD_FILE")];
    assert_variables_after_upgrades("secret", &steps).await;
}

/// With a tag that names no release, the previous chart gives the pods root's password in a variable, and also in a
/// file. Its upgrade drops the file if the secret ends in a line break. Each step has a new content of the secret, and
/// the variable that the pods then get.
async fn assert_variables_after_upgrades(installed_password: &str, steps: &[(&str, &str)]) {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    let Some(chart) = previous_chart(&release) else { return };
    let patch = |password| format!("patch secret root --patch={}", json!({"stringData": {"password": password}}));
    release.chart = chart;
    release.kubectl("create secret generic root --from-literal=password=secret");
    release.apply("tls.enabled=false,auth.enabled=true,auth.rootPasswordSecret=root").expect("it is installed");
    release.kubectl(&patch(installed_password));
    release.apply("members=3").expect("it is upgraded");

    release.chart = manifests::folder();
    for (password, variable) in steps {
        release.kubectl(&patch(password));
        for _ in 0..2 {
            release.apply("members=3").expect("it is upgraded");
            let variables = pod(&release)["containers"][0]["env"].to_string();
            assert_eq!(variables.matches("KVORUMCTL_PASSWORD").count(), 1, "{variables}");
            assert!(variables.contains(&format!("\"{variable}\"")), "{variables}");
        }
    }
}

#[tokio::test]
async fn an_upgrade_does_without_a_secret_that_was_deleted_once_root_had_its_password() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    let Some(chart) = previous_chart(&release) else { return };
    release.chart = chart;
    release.apply("auth.enabled=true,auth.rootPasswordSecret=gone").expect("it is installed");
    release.report_ready(3);

    release.chart = manifests::folder();
    for _ in 0..2 {
        let notes = release.apply("members=3").expect("it is upgraded");
        assert!(notes.contains("secret gone"), "{notes}");
        let pod = pod(&release).to_string();
        assert!(pod.contains("--require-auth") && !pod.contains("gone"), "{pod}");
    }
}

#[tokio::test]
async fn nothing_replaces_or_deletes_the_authority() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    let Some(previous) = previous_chart(&release) else { return };
    define_kinds_of_cert_manager(&release);
    let apply_template = |release: &Release, flags: &str| {
        let line = format!("template db {} --set=image=kvorum", manifests::folder().display());
        write(release.folder(), "rendered.yaml", release.helm(&line).expect("it is rendered"));
        release.node.kubernetes.try_kubectl(&format!("apply -f rendered.yaml{flags}"))
    };
    let check_template_is_refused = |release: &Release| {
        for flags in ["", " --server-side --force-conflicts"] {
            let error = apply_template(release, flags).expect_err("the secrets exist");
            assert!(error.contains("db-authority") && error.contains("immutable"), "{error}");
        }
    };

    for chart in [previous, manifests::folder()] {
        release.chart = chart;
        release.apply("tls.users={app}").expect("it is installed");
        let before = credentials(&release);
        release.chart = manifests::folder();
        for source in ["existing", "existing", "helm", "cert-manager"] {
            release.apply(&format!("tls.source={source}")).expect(source);
            assert_eq!(credentials(&release), before, "{source}");
            release.get("secret/db-user-app");
        }

        // cert-manager is to sign with the same authority.
        assert_eq!(release.get("issuer/db")["spec"]["ca"]["secretName"], "db-authority");
        assert!(!release.kubectl("get certificates -o name").contains("db-authority"));

        release.helm("uninstall db").expect("it is uninstalled");
        release.apply("members=3").expect("it is installed again");
        assert_eq!(credentials(&release), before);
        check_template_is_refused(&release);
        assert_eq!(credentials(&release), before);

        release.kubectl(r#"patch secret db-member --patch={"stringData":{"ca.crt":"another"}}"#);
        release.check_refused("tls.extraHosts={db.example.org}", "does not trust");
        release.kubectl("delete secret db-authority");
        for source in ["helm", "cert-manager"] {
            release.check_refused(&format!("tls.source={source}"), "would replace the certificate authority");
        }
        release.helm("uninstall db").expect("it is uninstalled");
        release.kubectl("delete secrets --all");
    }

    // Without Helm's records, as Argo CD does it.
    apply_template(&release, "").expect("the first run creates the secrets");
    let before = credentials(&release);
    check_template_is_refused(&release);
    assert_eq!(credentials(&release), before);
}

#[tokio::test]
async fn what_would_lose_the_members_is_refused_and_a_volume_grows() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(release) = Release::prepare().await else { return };
    release.apply("members=3").expect("it is installed");
    let before = objects(&release);
    for (values, refusal) in [
        ("fullnameOverride=other", "set fullnameOverride=db"),
        ("nameOverride=other", "set fullnameOverride=db"),
        ("namespaceOverride=kube-public", "keep the namespace"),
        ("nameOverride=other,fullnameOverride=db", "keep nameOverride"),
        ("tls.enabled=false", "tls.enabled cannot be changed"),
        ("bitnamiAddresses=true", "cannot be changed"),
        ("volume.enabled=false", "volume.enabled cannot be changed"),
        ("volume.storageClass=fast", "volume.storageClass cannot be changed"),
        ("volume.size=20Gi", "--cascade=orphan"),
        ("auth.enabled=true,auth.rootPasswordSecret=root", "create the secret root"),
    ] {
        release.check_refused(values, refusal);
    }
    assert_eq!(objects(&release), before);

    // Kubernetes lets only a bound claim grow, and no controller here completes the deletion of the StatefulSet.
    release.create(&json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "none", "allowVolumeExpansion": true,
        "metadata": {"name": "usual", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    }));
    for claim in ["data-db-0", "data-db-1", "data-db-2"] {
        release.create_claim(claim);
        release.kubectl(&format!(r#"patch pvc {claim} --subresource=status --patch={{"status":{{"phase":"Bound"}}}}"#));
    }
    for line in block_of_manual("sh", "--cascade=orphan").lines() {
        let line = line.replace(" -n kvorum", "").replace('\'', "");
        match line.split_once(' ').expect("a command has arguments") {
            ("helm", line) => {
                release.helm(&line.replace("packaging/kubernetes", &release.chart.display().to_string())).expect(line);
            }
            (_, line) if line.starts_with("delete") => {
                release.kubectl(&format!("{line} --wait=false"));
                release.kubectl(r#"patch statefulset db --patch={"metadata":{"finalizers":null}}"#);
            }
            (_, line) => drop(release.kubectl(line)),
        }
    }
    let size = |claim: &Value| claim["spec"]["resources"]["requests"]["storage"].clone();
    assert_eq!(size(&release.get("statefulset/db")["spec"]["volumeClaimTemplates"][0]), "20Gi");
    assert_eq!(size(&release.get("pvc/data-db-2")), "20Gi");
}

#[tokio::test]
async fn a_dependency_on_the_previous_chart_keeps_its_names() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    let Some(previous) = previous_chart(&release) else { return };
    release.chart = parent_chart(release.folder(), &previous, &["store"]);
    release.apply("store.image=kvorum").expect("it is installed");
    let before = (objects(&release), credentials(&release));

    release.chart = parent_chart(release.folder(), &manifests::folder(), &["store"]);
    release.apply("store.members=3").expect("it is upgraded");
    release.check_refused("store.enabled=true", "set fullnameOverride=db");
    release.apply("store.enabled=true,store.fullnameOverride=db").expect("it is upgraded");
    assert_eq!((objects(&release), credentials(&release)), before);
}

#[tokio::test]
async fn a_changed_namespace_or_alias_founds_no_empty_cluster() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.apply("namespaceOverride=kube-public").expect("it is installed");
    release.check_refused("namespaceOverride=", "keep the namespace");
    release.helm("uninstall db").expect("it is uninstalled");

    release.chart = parent_chart(release.folder(), &manifests::folder(), &["store"]);
    release.apply("store.enabled=true,store.image=kvorum").expect("it is installed");
    release.chart = parent_chart(release.folder(), &manifests::folder(), &["etcd"]);
    let values = "etcd.enabled=true,etcd.image=kvorum";
    let error = release.apply(values).expect_err("the alias has changed");
    let (_, advice) = error.split_once("Otherwise set ").expect("the error names the value");
    let value = advice.split_whitespace().next().expect("a value");
    release.apply(&format!("{values},etcd.{value}")).expect("it is upgraded");
}
