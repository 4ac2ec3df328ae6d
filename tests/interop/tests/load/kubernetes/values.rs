//! The chart's values: each is used or refused, also when the chart is a dependency of another one.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kvorum_testkit::certificates::write;
use kvorum_testkit::{Folder, tools};
use serde_json::Value;

use super::manifests;
use super::node::decoded;
use super::release::{Release, block_of_manual, parent_chart};

/// Values, and a text that is rendered only with the first of them.
const EFFECTS: &[(&str, &str)] = &[
    ("image.repository=team/store", "\"team/store:0."),
    ("image.registry=example.org,image.repository=k", "\"example.org/k:0."),
    ("image.tag=7,image.repository=k", "\"k:7\""),
    ("image.digest=sha256:ab,image.repository=k", "\"k@sha256:ab\""),
    ("image.pullPolicy=Never,image.repository=k", "imagePullPolicy: Never"),
    ("imagePullPolicy=Always", "imagePullPolicy: Always"),
    ("imagePullSecrets[0].name=pull", r#"[{"name":"pull"}]"#),
    ("global.imagePullSecrets={pull}", r#"[{"name":"pull"}]"#),
    ("global.imageRegistry=example.org", "\"example.org/kvorum\""),
    ("global.imageRegistry=example.org,image=localhost:5000/team/k:1", "\"example.org/team/k:1\""),
    ("global.storageClass=fast", "storageClassName: \"fast\""),
    ("global.defaultStorageClass=fast", "storageClassName: \"fast\""),
    ("members=5", "replicas: 5"),
    ("previousMembers=5,tls.source=existing", "name: db-shrink"),
    ("nameOverride=store", "name: db-store-members"),
    ("fullnameOverride=store", "name: store-members"),
    ("namespaceOverride=shop", "db-0.db-members.shop.svc"),
    ("clusterDomain=example.org,tls.source=cert-manager", "db-0.db-members.default.svc.example.org"),
    ("bitnamiAddresses=true", "db-0.db-headless.default.svc.cluster.local:2380"),
    ("tls.enabled=false", "http://0.0.0.0:2379"),
    ("tls.requireClientCertificates=false,auth.enabled=true,auth.rootPasswordSecret=r", "KVORUMCTL_PASSWORD_FILE"),
    ("tls.source=cert-manager", "encoding: PKCS8"),
    ("tls.users={app}", "name: db-user-app"),
    ("tls.clients={web}", "name: db-client-web"),
    ("tls.extraHosts={192.0.2.1},tls.source=cert-manager", "\"::1\",\"192.0.2.1\"]"),
    ("auth.enabled=true", "--require-auth"),
    ("auth.rootPasswordSecret=r,auth.enabled=true", "--root-password-file"),
    ("auth.rootPasswordKey=word,auth.enabled=true,auth.rootPasswordSecret=r", "key: \"word\""),
    ("volume.enabled=false", "emptyDir: {sizeLimit: \"12Gi\"}"),
    ("volume.size=1Gi", "storage: \"1Gi\""),
    ("volume.storageClass=-,global.storageClass=fast", "storageClassName: \"\""),
    ("archive.url=s3://bucket", "--archive=s3://bucket"),
    ("archive.credentialsSecret=s3", "secretRef: {name: \"s3\"}"),
    ("archive.claim=backups", "claimName: \"backups\""),
    ("restore.at=2000000005,archive.claim=b", "--restore-at=2000000005"),
    ("restore.snapshot=backups/a/b.db", "--restore-snapshot=/var/lib/restore/a/b.db"),
    ("restore.archive=s3://old,restore.at=latest,archive.claim=b", "--restore-archive=s3://old"),
    ("restore.timeline=2,restore.at=latest,archive.claim=b", "--restore-timeline=2"),
    ("restore.identitySecret=age,restore.at=latest,archive.claim=b", "secretName: \"age\""),
    ("service.type=LoadBalancer", "type: LoadBalancer"),
    ("service.port=443", "port: 443"),
    ("service.nodePort=30379,service.type=NodePort", "nodePort: 30379"),
    ("service.annotations.mark=true", "mark: \"true\""),
    ("alerts.enabled=true", "kind: PodMonitor"),
    ("alerts.labels.mark=a,alerts.enabled=true", "mark: a"),
    ("extraFlags={--log-level=warn}", "--log-level=warn"),
    ("extraEnv[0].name=MARK", "MARK"),
    ("extraEnvFrom[0].secretRef.name=mark", "mark"),
    ("extraVolumes[0].name=mark", "mark"),
    ("extraVolumeMounts[0].name=mark", "mark"),
    ("commonLabels.mark=1", "mark: \"1\""),
    ("commonAnnotations.mark=a", "mark: a"),
    ("podLabels.mark=a", "\"mark\":\"a\""),
    ("podAnnotations.mark=a", "\"mark\":\"a\""),
    // Only the job has this indentation before its variables.
    ("resources.limits.cpu=7,previousMembers=5,tls.source=existing", "\"memory\":\"512Mi\"}}\n          env:"),
    ("resources.limits.memory=256Mi", r#""requests":{"cpu":"200m","memory":"256Mi"}"#),
    ("resources.limits.cpu=100m", r#""requests":{"cpu":"100m","memory":"512Mi"}"#),
    ("podSecurityContext.enabled=false", "securityContext: {}"),
    ("jobResources.limits.cpu=7,previousMembers=5,tls.source=existing", "{\"limits\":{\"cpu\":7}}"),
    ("startupProbe.periodSeconds=77", "periodSeconds: 77"),
    ("livenessProbe.periodSeconds=77", "periodSeconds: 77"),
    ("readinessProbe.periodSeconds=77", "periodSeconds: 77"),
    ("oneMemberPerNode=false", "Seconds: 60\n      topologySpread"),
    ("affinity.podAntiAffinity.mark=a", "{\"mark\":\"a\",\"requiredDuring"),
    ("topologySpreadConstraints[0].topologyKey=mark", "mark"),
    ("nodeSelector.mark=a", "mark"),
    ("tolerations[0].key=mark", "mark"),
    ("priorityClassName=mark", "priorityClassName: \"mark\""),
    ("serviceAccount.create=true", "kind: ServiceAccount"),
    ("serviceAccount.name=mark", "serviceAccountName: \"mark\""),
    ("serviceAccount.annotations.mark=a,serviceAccount.create=true", "mark: a"),
    ("serviceAccount.automount=true", "automountServiceAccountToken: true"),
    ("serviceAccountName=mark", "serviceAccountName: \"mark\""),
    ("podSecurityContext.fsGroup=1001", "\"fsGroup\":1001"),
    ("securityContext.readOnlyRootFilesystem=false", "\"drop\":[\"ALL\"]},\"readOnlyRootFilesystem\":false"),
];

/// Values, and a text of the error.
const REFUSALS: &[(&str, &str)] = &[
    ("enabled=false", "condition: kvorum.enabled"),
    ("replicaCount=3", "replicaCount"),
    ("persistence.enabled=false", "persistence"),
    ("service.type=ExternalName", "/service/type"),
    ("livenessProbe.httpGet.path=/", "httpGet"),
    ("auth=null", "auth"),
    ("image.tag=1", "set image.repository"),
    ("image.repository=k,image.pullPolicy=Never,imagePullPolicy=Always", "either image.pullPolicy"),
    ("fullnameOverride=Store", "must begin with a letter"),
    ("podLabels.app\\.kubernetes\\.io/name=a", "selects the members"),
    ("serviceAccount.name=a,serviceAccountName=b", "either serviceAccount.name"),
    ("serviceAccount.annotations.a=b", "needs serviceAccount.create"),
    ("service.nodePort=30379", "needs the service.type"),
    ("volume.enabled=false,volume.storageClass=fast", "needs volume.enabled"),
    ("tls.enabled=false,tls.clients={web}", "need tls.enabled"),
    ("tls.requireClientCertificates=false,tls.users={app}", "need tls.enabled"),
    ("tls.enabled=false,tls.extraHosts={db.example.org}", "needs tls.enabled"),
    ("tls.requireClientCertificates=false,auth.enabled=true", "needs auth.rootPasswordSecret"),
    ("restore.at=latest", "needs archive.url"),
    ("restore.at=latest,restore.snapshot=upload", "either restore.at"),
    ("previousMembers=3,tls.users={app}", "set tls.source=existing"),
    ("extraEnv[0].name=ETCD_DATA_DIR", "remove ETCD_DATA_DIR"),
    ("extraFlags={--force-new-cluster=1}", "kvorumutl recover"),
    ("extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER,extraEnv[0].valueFrom.secretKeyRef.name=a", "kvorumutl recover"),
    ("extraFlags={--force-new-cluster},members=1,previousMembers=3,tls.source=existing", "kvorumutl recover"),
    ("restore.timeline=1", "need restore.at"),
    ("restore.snapshot=backup.db", "/restore/snapshot"),
];

struct Helm {
    program: PathBuf,
    home: Folder,
}

impl Helm {
    /// None if the test must be skipped.
    fn find() -> Option<Helm> {
        Some(Helm { program: tools::or_skip(tools::program("helm"))?, home: Folder::new() })
    }

    /// Renders the release `db`, with an image unless the values have one. The error is what Helm printed.
    fn template(&self, values: &str, flags: &[&str]) -> Result<String, String> {
        let image =
            if values.contains("image.repository") || values.contains("image.tag") { "" } else { "image=kvorum," };
        let mut command = Command::new(&self.program);
        command.env_clear().env("HOME", self.home.path()).args(["template", "db"]).arg(manifests::folder());
        let output = command.arg(format!("--set={image}{values}")).args(flags).output().expect("helm starts");
        let text = |bytes| String::from_utf8(bytes).expect("helm prints text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

/// Adds the names of all values that a part of the schema declares.
fn add_names(schema: &Value, prefix: &str, names: &mut BTreeSet<String>) {
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        if inner["properties"].is_object() {
            add_names(inner, &format!("{prefix}{name}."), names);
        } else {
            names.insert(format!("{prefix}{name}"));
        }
    }
}

#[test]
fn each_value_is_used_or_refused() {
    let Some(helm) = Helm::find() else { return };
    // Random certificates could contain any short text.
    let render = |values: &str| {
        let rendered = helm.template(values, &[])?;
        let lines = rendered.lines().filter(|line| !line.contains(": LS0t"));
        Ok::<_, String>(lines.collect::<Vec<_>>().join("\n"))
    };
    let plain = render("members=3").expect("it is rendered");
    for (values, effect) in EFFECTS {
        let rendered = render(values).unwrap_or_else(|error| panic!("{values}: {error}"));
        let without = values.split_once(',').map_or(Ok(plain.clone()), |(_, others)| render(others));
        assert!(rendered.contains(effect), "{values} does not give {effect}: {rendered}");
        assert!(!without.expect(values).contains(effect), "{effect} is there without {values}");
    }
    for (values, refusal) in REFUSALS {
        let error = render(values).expect_err(values);
        assert!(error.contains(refusal), "{values}: {error}");
    }

    let schema = fs::read_to_string(manifests::folder().join("values.schema.json")).expect("the schema exists");
    let mut untested = BTreeSet::new();
    add_names(&serde_json::from_str(&schema).expect("the schema is JSON"), "", &mut untested);
    let sets =
        |values: &str, name: &str| values.strip_prefix(name).is_some_and(|rest| rest.starts_with(['=', '.', '[']));
    untested.retain(|name| !EFFECTS.iter().any(|(values, _)| sets(values, name)));
    // These have an effect only with an installed release, or a parent chart.
    assert_eq!(Vec::from_iter(untested), ["allowDowntime", "enabled", "newCluster"]);

    let empty = "tls:\n  users:\n  clients:\narchive:\nrestore:\nservice:\nalerts:\nextraFlags:\naffinity:\nglobal:\n";
    let file = write(helm.home.path(), "empty.yaml", empty).display().to_string();
    helm.template("members=3", &["--values", &file]).expect("an empty value is no value");
}

#[test]
fn a_setting_of_the_user_replaces_that_of_the_chart() {
    let Some(helm) = Helm::find() else { return };
    let render = |values: &str| helm.template(&format!("tls.source=existing,{values}"), &[]).expect(values);
    for (variable, flag) in [
        ("ETCD_AUTO_COMPACTION_RETENTION", "--auto-compaction-retention"),
        ("ETCD_LISTEN_METRICS_URLS", "--listen-metrics-urls"),
        ("KVORUM_AUTO_REPAIR", "--auto-repair"),
    ] {
        let rendered = render(&format!("extraEnv[0].name={variable},extraEnv[0].value=mark"));
        assert!(rendered.contains("mark") && !rendered.contains(flag), "{rendered}");
        assert_eq!(rendered.matches(variable).count(), 1, "{rendered}");
    }

    let rendered = render("extraEnv[0].name=ETCD_PEER_CLIENT_CERT_AUTH,extraEnv[0].value=");
    assert!(rendered.contains("--peer-client-cert-auth") && !rendered.contains("_CERT_AUTH"), "{rendered}");

    // The last source wins, and a variable beside its flag would end the server.
    let rendered = render("extraEnvFrom[0].secretRef.name=mark,extraFlags={--auto-compaction-retention=0}");
    let (before, after) = rendered.split_once("configMapRef: {name: db-defaults}").expect("it is a source");
    assert!(before.contains("ETCD_AUTO_COMPACTION_MODE: periodic") && after.contains("mark"), "{rendered}");
    assert!(rendered.contains(r#"{name: ETCD_FORCE_NEW_CLUSTER, value: "false"}"#), "{rendered}");
    for overriding in ["--auto-compaction-mode", "--auto-repair", "name: KVORUM_AUTO_REPAIR", "_RETENTION"] {
        assert!(!rendered.contains(overriding), "{overriding}: {rendered}");
    }
}

#[test]
fn the_certificates_suit_every_kind_of_client() {
    let Some(helm) = Helm::find() else { return };
    let Some(openssl) = tools::or_skip(tools::program("openssl")) else { return };
    let values = "tls.clients={web},tls.extraHosts={db.example.org,192.0.2.1},clusterDomain=example.net";
    let rendered = helm.template(values, &["--namespace=prod"]).expect("it is rendered");
    let examine = |secret: &str, file: &str, arguments: &str| {
        let document = rendered.split_once(&format!("name: {secret}\n")).expect("the secret is rendered").1;
        let line = document.split_once(&format!("{file}: ")).and_then(|(_, rest)| rest.lines().next());
        let path = write(helm.home.path(), file, decoded(line.expect("the secret has the file")));
        tools::run(Command::new(&openssl).args(arguments.split(' ')).arg("-in").arg(path)).expect("openssl reads it")
    };

    let hosts = "db db.prod db.prod.svc db.prod.svc.example.net db-members.prod.svc.example.net db-0.db-members.prod \
                 db-0.db-members.prod.svc db-4.db-members.prod.svc.example.net localhost db.example.org";
    let addresses = ["127.0.0.1", "::1", "192.0.2.1"].map(|address| format!("-checkip {address}"));
    for check in hosts.split(' ').map(|host| format!("-checkhost {host}")).chain(addresses) {
        let verdict = examine("db-member", "tls.crt", &format!("x509 -noout {check}"));
        assert!(verdict.contains("does match"), "{verdict}");
    }
    assert!(!examine("db-client-web", "tls.crt", "x509 -noout -subject").contains("CN"));

    // This command of openssl reads only PKCS #8, as Java does.
    for secret in ["db-member", "db-user-root", "db-client-web"] {
        examine(secret, "tls.key", "pkcs8 -nocrypt");
        assert_eq!(examine(secret, "tls.key", "pkey -pubout"), examine(secret, "tls.crt", "x509 -noout -pubkey"));
    }
}

#[tokio::test]
async fn only_a_new_release_drops_history_to_make_room() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(release) = Release::prepare().await else { return };
    let reclaims = |values| {
        release.apply(values).expect("it is applied");
        release.get("statefulset/db")["spec"].to_string().contains("KVORUM_AUTO_RECLAIM")
    };
    let steps = ["members=3", "members=3", "extraFlags={--auto-reclaim=false}", "extraFlags=null"];
    assert_eq!(steps.map(reclaims), [true, true, false, false]);

    let Some(helm) = Helm::find() else { return };
    assert!(!helm.template("members=3", &[]).expect("it is rendered").contains("RECLAIM"));
}

#[tokio::test]
async fn the_chart_is_a_dependency_twice_beside_the_objects_of_its_parent() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.chart = parent_chart(release.folder(), &manifests::folder(), &["kvorum", "cache"]);
    write(&release.chart, "values.yaml", block_of_manual("yaml", "imageRegistry"));
    let own = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: {{ .Release.Name }}}\n\
               data: {url: {{ include \"kvorum.url\" .Subcharts.kvorum | quote }}}\n";
    write(&release.chart.join("templates"), "own.yaml", own);
    let names = |release: &Release| release.kubectl("get statefulsets --all-namespaces -o name");

    release.apply("cache.enabled=false").expect("it is installed");
    assert_eq!(names(&release), "statefulset.apps/db-kvorum\n");
    assert_eq!(release.get("configmap/db")["data"]["url"], "https://db-kvorum.default.svc:2379");
    let set = release.get("statefulset/db-kvorum");
    assert_eq!(set["spec"]["template"]["spec"]["containers"][0]["image"], "registry.example.org/kvorum:VERSION");

    // Kubernetes accepts what the usual values render.
    release.kubectl("create namespace other");
    let cache = "enabled=true image.repository=kvorum namespaceOverride=other volume.enabled=false commonLabels.team=7 \
                 commonAnnotations.note=a podLabels.tier=b service.type=NodePort service.port=443 auth.enabled=true \
                 serviceAccount.create=true extraEnv[0].name=A extraEnv[0].value=b resources.limits.memory=1Gi";
    let cache: Vec<String> = cache.split(' ').map(|value| format!("cache.{value}")).collect();
    for _ in 0..2 {
        release.apply(&cache.join(",")).expect("it is upgraded");
    }
    assert_eq!(names(&release), "statefulset.apps/db-kvorum\nstatefulset.apps/db-cache\n");
    assert_ne!(release.get("statefulset/db-cache -n other")["spec"]["selector"], set["spec"]["selector"]);
    let kinds = "statefulsets,services,configmaps,secrets,pdb,serviceaccounts";
    let listed = |flags| release.kubectl(&format!("get {kinds} -o name {flags}"));
    assert_eq!(listed("-n other"), listed("--all-namespaces -l team=7"));
}
