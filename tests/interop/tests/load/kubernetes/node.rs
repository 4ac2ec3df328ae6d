//! Stands in for the controllers, the kubelet and the service, for one release of the chart: runs the pods of the
//! stateful set and of the jobs that an API server has, as processes. Only addresses and folders are replaced.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_testkit::ports::free_port;
use kvorum_testkit::{Folder, command, http, tools};
use serde_json::{Value, json};

use super::Process;
use super::api_server::Kubernetes;
use super::manifests::{replaced, texts};

const CLIENT_PORT: u16 = 2379;
const METRICS_PORT: u16 = 2381;

/// The ports of this machine that stand for those of one member's pod.
type Ports = BTreeMap<u16, u16>;

/// The host names that exist for a release in the namespace `default`. A pod that uses any other fails the test.
#[derive(Clone, Copy)]
pub struct Names {
    /// Of the stateful set, and of the service for clients.
    pub set: &'static str,
    /// What follows a pod's name.
    pub domain: &'static str,
}

pub struct Node {
    pub names: Names,
    pods: BTreeMap<String, Pod>,
    pub kubernetes: Kubernetes,
    /// Has the volumes and the pods' logs.
    folder: Folder,
    ports: Vec<Ports>,
    service_port: u16,
    objects: Vec<Value>,
    /// How often a member has exited by itself.
    pub restarts: usize,
    /// The further pods of the stateful set find no node.
    pub pods_max: u64,
}

struct Pod {
    template: Value,
    process: Process,
}

impl Node {
    pub fn new(kubernetes: Kubernetes, names: Names) -> Node {
        let ports: Vec<Ports> = (0..5).map(|_| (2379..=2381).map(|port| (port, free_port())).collect()).collect();
        let service_port = serve(ports.clone());
        Node {
            names,
            pods: BTreeMap::new(),
            kubernetes,
            folder: Folder::new(),
            ports,
            service_port,
            objects: Vec::new(),
            restarts: 0,
            pods_max: u64::MAX,
        }
    }

    /// Ends the pods that are gone or have changed, and starts those that do not run.
    pub fn reconcile(&mut self) {
        let listed = self.kubernetes.kubectl("get statefulsets,jobs,configmaps,secrets -o json");
        self.objects = list(&serde_json::from_str::<Value>(&listed).expect("kubectl prints JSON")["items"]).to_vec();
        let wanted = self.wanted_pods();
        let outdated = self.pods.iter().filter(|(name, pod)| wanted.get(*name) != Some(&pod.template));
        for name in outdated.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.delete(&name);
        }
        for (name, template) in wanted {
            match self.pods.get_mut(&name).map(|pod| pod.process.0.try_wait().expect("it is a child")) {
                Some(None) => {}
                Some(Some(status)) if status.success() && template["restartPolicy"] == "OnFailure" => {
                    self.complete(&name)
                }
                Some(Some(_)) if template["restartPolicy"] == "Always" => {
                    self.restarts += 1;
                    self.start(name, template);
                }
                _ => self.start(name, template),
            }
        }
    }

    fn wanted_pods(&self) -> BTreeMap<String, Value> {
        let mut wanted = BTreeMap::new();
        for object in &self.objects {
            let name = text(&object["metadata"]["name"]);
            // Another annotation replaces a pod too.
            let mut template = object["spec"]["template"]["spec"].clone();
            template["annotations"] = object["spec"]["template"]["metadata"]["annotations"].clone();
            if let Some(replicas) = object["spec"]["replicas"].as_u64() {
                wanted.extend(
                    (0..replicas.min(self.pods_max)).map(|number| (format!("{name}-{number}"), template.clone())),
                );
            } else if object["kind"] == "Job" && object["status"]["succeeded"].is_null() {
                wanted.insert(name.to_owned(), template);
            }
        }
        wanted
    }

    fn start(&mut self, name: String, template: Value) {
        let mut command = self.command(&name, &template, &texts(&template["containers"][0]["command"]));
        let log = fs::File::options().create(true).append(true).open(self.folder.join(format!("{name}.log")));
        let process = Process(command.stdout(Stdio::null()).stderr(log.expect("a log")).spawn().expect("it starts"));
        self.pods.insert(name, Pod { template, process });
    }

    fn complete(&self, job: &str) {
        let time = "2026-01-01T00:00:00Z";
        let conditions = ["SuccessCriteriaMet", "Complete"].map(|kind| json!({"type": kind, "status": "True"}));
        let status =
            json!({"status": {"succeeded": 1, "startTime": time, "completionTime": time, "conditions": conditions}});
        self.kubernetes.kubectl(&format!("patch job {job} --subresource=status --type=merge --patch={status}"));
    }

    /// A command with the variables and files of a pod.
    fn command(&self, name: &str, template: &Value, words: &[String]) -> Command {
        let container = &template["containers"][0];
        let mut replacements = Vec::new();
        let mut environment = Vec::new();
        for variable in list(&container["env"]) {
            let value = self.value(name, variable);
            replacements.push((format!("$({})", text(&variable["name"])), value.clone()));
            environment.push((text(&variable["name"]), value));
        }
        replacements.extend(self.addresses(name));

        // Folders come first and once, because those of this machine may begin like a path in the pod.
        let mounts = list(&container["volumeMounts"]).iter();
        let mounts: Vec<_> =
            mounts.map(|mount| (text(&mount["mountPath"]), self.mount(name, template, text(&mount["name"])))).collect();
        let local = |word: &str| {
            let (flag, path) = word.split_at(word.find('=').map_or(0, |position| position + 1));
            let on_volume = mounts
                .iter()
                .find_map(|(inner, outer)| Some(format!("{flag}{}{}", outer.display(), path.strip_prefix(inner)?)));
            replaced(on_volume.as_deref().unwrap_or(word), &replacements)
        };

        let programs = tools::kvorum().with_file_name("");
        let mut command = command::of(&tools::kvorumctl().with_file_name(&words[0]));
        command.args(words[1..].iter().map(|word| local(word))).env_clear().env("PATH", programs);
        command.envs(environment.iter().map(|(name, value)| (name, local(value))));
        command
    }

    fn value(&self, pod: &str, variable: &Value) -> String {
        let source = &variable["valueFrom"];
        let stored = |kind, key: &Value| text(&self.object(kind, text(&key["name"]))["data"][text(&key["key"])]);
        match source.as_object().and_then(|source| source.keys().next()).map(String::as_str) {
            None => text(&variable["value"]).to_owned(),
            Some("fieldRef") => pod.to_owned(),
            Some("configMapKeyRef") => stored("ConfigMap", &source["configMapKeyRef"]).to_owned(),
            _ => decoded(stored("Secret", &source["secretKeyRef"])),
        }
    }

    /// The addresses that a pod may use, each with the one that stands for it on this machine.
    pub fn addresses(&self, pod: &str) -> Vec<(String, String)> {
        let Names { set, domain } = self.names;
        let mut addresses = vec![(format!("{set}.default.svc:2379"), format!("localhost:{}", self.service_port))];
        for (number, ports) in self.ports.iter().enumerate() {
            for (inner, outer) in ports {
                addresses.push((format!("{set}-{number}.{domain}:{inner}"), format!("localhost:{outer}")));
                if pod == format!("{set}-{number}") {
                    addresses.push((format!("0.0.0.0:{inner}"), format!("127.0.0.1:{outer}")));
                }
            }
        }
        addresses
    }

    /// The port of this machine at which a member serves clients, as after `kubectl port-forward`.
    pub fn client_port(&self, number: usize) -> u16 {
        self.ports[number][&CLIENT_PORT]
    }

    /// The folder of a volume.
    fn mount(&self, pod: &str, template: &Value, name: &str) -> PathBuf {
        let Some(volume) = list(&template["volumes"]).iter().find(|volume| volume["name"] == name) else {
            return self.volume(&format!("{name}-{pod}"));
        };
        if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
            return self.volume(claim);
        }
        let own = || self.volume(&format!("{pod}/{name}"));
        let Some(secret) = volume["secret"]["secretName"].as_str().map(|secret| self.secret(secret)) else {
            return own();
        };
        let items = list(&volume["secret"]["items"]);
        for item in items {
            let content = fs::read_to_string(secret.join(text(&item["key"]))).expect("the secret has the key");
            update(&own().join(text(&item["path"])), &content);
        }
        if items.is_empty() { secret } else { own() }
    }

    pub fn volume(&self, claim: &str) -> PathBuf {
        let folder = self.folder.join(claim);
        fs::create_dir_all(&folder).expect("the volume is made");
        folder
    }

    /// A folder with the files of a secret.
    pub fn secret(&self, name: &str) -> PathBuf {
        let folder = self.volume(name);
        for (file, content) in self.object("Secret", name)["data"].as_object().expect("a secret has data") {
            update(&folder.join(file), &decoded(text(content)));
        }
        folder
    }

    pub fn object(&self, kind: &str, name: &str) -> &Value {
        let found = self.objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    /// Like `kubectl exec`.
    pub fn exec(&self, pod: &str, line: &str) -> command::Outcome {
        command::finish(self.command_in(pod, line), "")
    }

    pub fn command_in(&self, pod: &str, line: &str) -> Command {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut command = self.command(pod, &self.pods[pod].template, &words);
        command.env("KVORUMCTL_COMMAND_TIMEOUT", "150s").env("KVORUMCTL_DIAL_TIMEOUT", "150s");
        command
    }

    pub fn process_id(&self, pod: &str) -> u32 {
        self.pods[pod].process.0.id()
    }

    /// Kills a pod, and removes the volumes that end with it.
    pub fn delete(&mut self, pod: &str) {
        self.pods.remove(pod).expect("the pod runs");
        fs::remove_dir_all(self.volume(pod)).expect("the folder exists");
    }

    /// Whether a member passes the probe whose failure would restart it.
    pub fn is_alive(&self, number: usize) -> bool {
        let template = &self.pods[&format!("{}-{number}", self.names.set)].template;
        succeeds(&self.ports[number], text(&template["containers"][0]["livenessProbe"]["httpGet"]["path"]))
    }

    /// Succeeds if all jobs are done, and the members pass all their probes.
    pub fn check_probes(&self) -> Result<(), String> {
        for (name, pod) in &self.pods {
            let number =
                name.strip_prefix(self.names.set).and_then(|rest| rest.strip_prefix('-')?.parse::<usize>().ok());
            let ports = &self.ports[number.ok_or_else(|| format!("the job {name} runs"))?];
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
                if !succeeds(ports, text(&pod.template["containers"][0][probe]["httpGet"]["path"])) {
                    return Err(format!("the {probe} of {name} fails; see {}", self.folder.path().display()));
                }
            }
        }
        Ok(())
    }
}

/// Replaces a file in one step, if its content differs.
fn update(file: &Path, content: &str) {
    if fs::read_to_string(file).ok().as_deref() != Some(content) {
        let new = file.with_extension("new");
        fs::write(&new, content).and_then(|()| fs::rename(new, file)).expect("the file is written");
    }
}

fn succeeds(ports: &Ports, path: &str) -> bool {
    http::try_begin(&format!("http://127.0.0.1:{}", ports[&METRICS_PORT]), "GET", path, "")
        .is_ok_and(|(code, _)| code == 200)
}

/// Passes each connection to the last member that is ready, or closes it.
fn serve(members: Vec<Ports>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it has an address").port();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let ready = members.iter().rev().find(|ports| succeeds(ports, "/readyz"));
            if let Some(Ok(member)) = ready.map(|ports| TcpStream::connect(("127.0.0.1", ports[&CLIENT_PORT]))) {
                copy(&client, &member);
                copy(&member, &client);
            }
        }
    });
    port
}

fn copy(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a descriptor is free"));
    std::thread::spawn(move || {
        std::io::copy(&mut from, &mut to).ok();
        to.shutdown(Shutdown::Both).ok();
    });
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

pub fn decoded(text: &str) -> String {
    String::from_utf8(STANDARD.decode(text).expect("a secret is in base64")).expect("the secret is text")
}
