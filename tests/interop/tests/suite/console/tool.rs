//! `kvorumctl console` as a process, and requests as its page sends them.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use kvorum_testkit::command;
use kvorum_testkit::http::{read_body, send};
use kvorum_testkit::process::let_children_be_interrupted;
use serde_json::{Value, json};

/// Dropping it kills the process.
pub struct Tool {
    pub child: Child,
    pub link: String,
    pub address: String,
    pub secret: String,
    pub session: String,
}

/// The command, with enough time for a busy machine.
pub fn command(endpoints: &str) -> Command {
    let_children_be_interrupted();
    let mut command = command::kvorumctl_with_default_timeouts();
    command.env_clear().args(["console", "--endpoints", endpoints]).stdin(Stdio::null());
    command.envs([("ETCDCTL_DIAL_TIMEOUT", "60s"), ("ETCDCTL_COMMAND_TIMEOUT", "60s")]);
    command
}

impl Tool {
    pub fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("kvorumctl starts");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("it is piped")).read_line(&mut line).expect("a line");
        let link = line.trim_end();
        let parts = link.strip_prefix("http://").and_then(|rest| rest.split_once("/console#secret="));
        let (address, secret) = parts.unwrap_or_else(|| panic!("{command:?} printed {link:?}"));
        Self { child, link: link.into(), address: address.into(), secret: secret.into(), session: String::new() }
    }

    /// Also uses the link.
    pub fn open(command: &mut Command) -> Self {
        let mut tool = Self::start(command);
        let (status, reply) = tool.post("console/open", &tool.secret, "");
        assert_eq!(status, 200, "{reply}");
        tool.session = reply["token"].as_str().expect("a session").to_owned();
        tool
    }

    /// Sends a request with exactly these headers. Returns the status, and the rest with the headers.
    pub fn begin(&self, target: &str, headers: &[&str], body: &str) -> (u16, BufReader<TcpStream>) {
        send(&self.address, target, headers, body).expect("the tool answers")
    }

    pub fn post(&self, path: &str, authorization: &str, body: &str) -> (u16, Value) {
        let headers = ["Host: localhost", &format!("Authorization: {authorization}")];
        let (status, mut response) = self.begin(&format!("POST /v3/{path}"), &headers, body);
        let response = read_body(&mut response);
        assert!(!response.to_lowercase().contains("set-cookie"), "{response}");
        let (_, body) = response.split_once("\r\n\r\n").expect("a body");
        (status, serde_json::from_str(body).unwrap_or_else(|_| panic!("{path}: {response}")))
    }

    /// The reply without its header, or the error.
    pub fn call(&self, path: &str, request: &Value) -> Value {
        let (_, mut reply) = self.post(path, &self.session, &request.to_string());
        reply.as_object_mut().expect("an object").remove("header");
        reply
    }

    /// A call that must succeed.
    pub fn must(&self, path: &str, request: &Value) -> Value {
        let (status, reply) = self.post(path, &self.session, &request.to_string());
        assert_eq!(status, 200, "{path}: {reply}");
        reply
    }

    pub fn put(&self, key: impl AsRef<[u8]>) {
        self.must("kv/put", &json!({ "key": base64(key) }));
    }

    /// The messages of a watch.
    pub fn watch(&self, key: &str) -> impl Iterator<Item = Value> + use<> {
        let request = json!({ "create_request": { "key": base64(key) } }).to_string();
        let headers = ["Host: localhost", &format!("Authorization: {}", self.session)];
        let lines = self.begin("POST /v3/watch", &headers, &request).1.lines().map_while(Result::ok);
        lines.skip_while(|line| !line.is_empty()).skip(1).map(|line| serde_json::from_str(&line).expect("JSON"))
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        // It may have ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes)
}
