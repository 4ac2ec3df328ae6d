//! Stands in for the controllers, the kubelet and the service, for the release `db` of the chart: runs the pods of the
//! stateful set and of the jobs that an API server has, as processes. Only addresses and folders are replaced.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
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

pub struct Node {
    pods: BTreeMap<String, Pod>,
    pub kubernetes: Kubernetes,
    /// Has the volumes and the pods' logs.
    folder: Folder,
    ports: Vec<Ports>,
    service_port: u16,
    objects: Vec<Value>,
}

struct Pod {
    template: Value,
    process: Process,
}

impl Node {
    pub fn new(kubernetes: Kubernetes) -> Node {
        let ports: Vec<Ports> = (0..5).map(|_| (2379..=2381).map(|port| (port, free_port())).collect()).collect();
        let service_port = serve(ports.clone());
        Node { pods: BTreeMap::new(), kubernetes, folder: Folder::new(), ports, service_port, objects: Vec::new() }
    }

    /// Ends the pods that are gone or have changed, and starts those that do not run.
    pub fn reconcile(&mut self) {
        let listed = self.kubernetes.kubectl("get statefulsets,jobs,configmaps,secrets -o json");
        self.objects = list(&serde_json::from_str::<Value>(&listed).expect("kubectl prints JSON")["items"]).to_vec();
        let wanted = self.wanted_pods();
        self.pods.retain(|name, pod| wanted.get(name) == Some(&pod.template));
        for (name, template) in wanted {
            match self.pods.get_mut(&name).map(|pod| pod.process.0.try_wait().expect("it is a child")) {
                Some(None) => {}
                Some(Some(status)) if status.success() && template["restartPolicy"] == "OnFailure" => {
                    self.complete(&name)
                }
                _ => self.start(name, template),
            }
        }
    }

    fn wanted_pods(&self) -> BTreeMap<String, Value> {
        let mut wanted = BTreeMap::new();
        for object in &self.objects {
            let name = text(&object["metadata"]["name"]);
            let template = &object["spec"]["template"]["spec"];
            if let Some(replicas) = object["spec"]["replicas"].as_u64() {
                wanted.extend((0..replicas).map(|number| (format!("{name}-{number}"), template.clone())));
            } else if object["kind"] == "Job" && object["status"]["succeeded"].is_null() {
                wanted.insert(name.to_owned(), template.clone());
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
        for mount in list(&container["volumeMounts"]) {
            let folder = self.mount(name, template, text(&mount["name"]));
            replacements
                .extend(folder.map(|folder| (text(&mount["mountPath"]).to_owned(), folder.display().to_string())));
        }
        let programs = tools::kvorum().with_file_name("");
        let mut command = command::of(&tools::kvorumctl().with_file_name(&words[0]));
        command.args(words[1..].iter().map(|word| replaced(word, &replacements))).env_clear().env("PATH", programs);
        command.envs(environment.iter().map(|(name, value)| (name, replaced(value, &replacements))));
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

    fn addresses(&self, pod: &str) -> Vec<(String, String)> {
        let mut addresses = vec![("db.default.svc:2379".to_owned(), format!("localhost:{}", self.service_port))];
        for (number, ports) in self.ports.iter().enumerate() {
            for (inner, outer) in ports {
                addresses.push((format!("db-{number}.db-members.default.svc:{inner}"), format!("localhost:{outer}")));
                if pod == format!("db-{number}") {
                    addresses.push((format!("0.0.0.0:{inner}"), format!("127.0.0.1:{outer}")));
                }
            }
        }
        addresses
    }

    /// The folder of a volume; none for an `emptyDir`.
    fn mount(&self, pod: &str, template: &Value, name: &str) -> Option<PathBuf> {
        let Some(volume) = list(&template["volumes"]).iter().find(|volume| volume["name"] == name) else {
            return Some(self.volume(&format!("{name}-{pod}")));
        };
        let Some(secret) = volume["secret"]["secretName"].as_str() else {
            return volume["persistentVolumeClaim"]["claimName"].as_str().map(|claim| self.volume(claim));
        };
        Some(self.secret(secret))
    }

    pub fn volume(&self, claim: &str) -> PathBuf {
        let folder = self.folder.join(claim);
        fs::create_dir_all(&folder).expect("the volume is made");
        folder
    }

    /// A folder with the files of a secret, which must never change.
    pub fn secret(&self, name: &str) -> PathBuf {
        let folder = self.volume(name);
        for (file, content) in self.object("Secret", name)["data"].as_object().expect("a secret has data") {
            let content = decoded(text(content));
            match fs::read_to_string(folder.join(file)) {
                Ok(earlier) => assert_eq!(earlier, content, "{file} of {name} has changed"),
                Err(_) => fs::write(folder.join(file), content).expect("the file is written"),
            }
        }
        folder
    }

    pub fn object(&self, kind: &str, name: &str) -> &Value {
        let found = self.objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    /// Like `kubectl exec`.
    pub fn exec(&self, pod: &str, line: &str) -> command::Outcome {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut command = self.command(pod, &self.pods[pod].template, &words);
        command.env("KVORUMCTL_COMMAND_TIMEOUT", "150s").env("KVORUMCTL_DIAL_TIMEOUT", "150s");
        command::finish(command, "")
    }

    pub fn process_id(&self, pod: &str) -> u32 {
        self.pods[pod].process.0.id()
    }

    pub fn kill(&mut self, pod: &str) {
        self.pods.remove(pod).expect("the pod runs");
    }

    /// Succeeds if all jobs are done, and the members pass all their probes.
    pub fn check_probes(&self) -> Result<(), String> {
        for (name, pod) in &self.pods {
            let number = name.strip_prefix("db-").and_then(|number| number.parse::<usize>().ok());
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

fn decoded(text: &str) -> String {
    String::from_utf8(STANDARD.decode(text).expect("a secret is in base64")).expect("the secret is text")
}
