//! The flags that every command accepts, their environment variables, and the client configuration built from them.
//!
//! A flag on the command line overrides `KVORUMCTL_<FLAG>`, which overrides `ETCDCTL_<FLAG>`. As in etcdctl, it is an
//! error to set a flag both on the command line and as `ETCDCTL_<FLAG>`, and unknown variables with these prefixes
//! cause a warning. A flag that etcdctl lacks has no `ETCDCTL_` name.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_client::transport::refuse_split_password;
use kvorum_client::{Config, IntoAddresses as _, Tls, without_passwords};
use kvorum_net::certs_dir::CertsDir;

use super::certs_dir;
use super::discovery::Discovery;
use super::output::{Format, Printer, Style};
use super::password_file::PasswordFile;
use super::terminal;
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure, Flag, Parsed};
use kvorum_base::{golang, shell};

pub const ENDPOINTS: Flag = Flag {
    name: "endpoints",
    short: None,
    value: Some("strings"),
    default: "127.0.0.1:2379",
    about: "members to ask, host:port or URL, separated by commas",
};
const DEBUG: Flag = Flag::switch("debug", "print the client's settings to standard error");
pub const WRITE_OUT: Flag =
    Flag::text("write-out", "output format: simple, table, json, fields or protobuf").short('w').or("simple");
const HEX: Flag = Flag::switch("hex", "print keys, values and ids in hexadecimal");
const DIAL_TIMEOUT: Flag =
    Flag::duration("dial-timeout", "give up connecting or logging in after this time; 0: no limit").or("2s");
pub const COMMAND_TIMEOUT: Flag =
    Flag::duration("command-timeout", "give up a short command after this time, not counting connecting").or("5s");
const KEEPALIVE_TIME: Flag =
    Flag::duration("keepalive-time", "ping the member after this time without traffic; less than 10s means 10s")
        .or("2s");
const KEEPALIVE_TIMEOUT: Flag =
    Flag::duration("keepalive-timeout", "close the connection when a ping is not answered in this time").or("6s");
const MAX_REQUEST_BYTES: Flag = Flag::number("max-request-bytes", "largest request to send, in bytes (0 means 2 MiB)");
const MAX_RECV_BYTES: Flag = Flag::number("max-recv-bytes", "largest answer to accept, in bytes (0 means 2 GiB)");
const INSECURE_TRANSPORT: Flag =
    Flag::switch("insecure-transport", "connect without TLS unless https://, --cacert or --cert ask for it").or("true");
const INSECURE_DISCOVERY: Flag =
    Flag::switch("insecure-discovery", "with --discovery-srv, also use members that have no TLS").or("true");
const INSECURE_SKIP_TLS_VERIFY: Flag =
    Flag::switch("insecure-skip-tls-verify", "accept any server certificate; only for tests");
const CERT: Flag = Flag::text("cert", "client certificate file (PEM)");
const KEY: Flag = Flag::text("key", "private key file for --cert (PEM)");
const CACERT: Flag =
    Flag::text("cacert", "file of the authorities that sign server certificates (PEM); without it, the system's");
const CERTS_DIR: Flag = Flag::text(
    "certs-dir",
    "folder from `credentials add` or `kvorumutl certs`, instead of --cacert, --cert and --key",
);
const CERTS_USER: Flag =
    Flag::text("certs-user", "whose certificate in --certs-dir to show; without it, root's or the only one");
const AUTH_JWT_TOKEN: Flag = Flag::text("auth-jwt-token", "token to send instead of logging in with --user");
const USER: Flag = Flag::text("user", "user to log in as, name[:password]; asks for a missing password");
const PASSWORD: Flag = Flag::text("password", "password of --user");
const PASSWORD_FILE: Flag = Flag::text("password-file", "file with the password of --user, if no other flag has it");
const DISCOVERY_SRV: Flag =
    Flag::text("discovery-srv", "find the members in the SRV records of this domain, instead of --endpoints")
        .short('d');
const DISCOVERY_SRV_NAME: Flag =
    Flag::text("discovery-srv-name", "suffix of the SRV service name, where a domain has several clusters");

/// A timeout that is practically none.
pub const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

/// The flags that `kvorumctl --help` shows.
pub const COMMON_FLAGS: &[Flag] = &[ENDPOINTS, WRITE_OUT, USER, CERTS_DIR, CACERT, COMMAND_TIMEOUT];

pub const FLAGS: &[Flag] = &[
    ENDPOINTS,
    DEBUG,
    WRITE_OUT,
    HEX,
    DIAL_TIMEOUT,
    COMMAND_TIMEOUT,
    KEEPALIVE_TIME,
    KEEPALIVE_TIMEOUT,
    MAX_REQUEST_BYTES,
    MAX_RECV_BYTES,
    INSECURE_TRANSPORT,
    INSECURE_DISCOVERY,
    INSECURE_SKIP_TLS_VERIFY,
    CERT,
    KEY,
    CACERT,
    CERTS_DIR,
    CERTS_USER,
    AUTH_JWT_TOKEN,
    USER,
    PASSWORD,
    PASSWORD_FILE,
    DISCOVERY_SRV,
    DISCOVERY_SRV_NAME,
];

/// The flags of etcdctl 3.7. Add a name only when etcdctl has that flag: scripts keep their own values in other
/// `ETCDCTL_` variables.
#[rustfmt::skip]
const FLAGS_OF_ETCDCTL: &[&str] = &[
    "endpoints", "debug", "write-out", "hex", "dial-timeout", "command-timeout", "keepalive-time", "keepalive-timeout",
    "max-request-bytes", "max-recv-bytes", "insecure-transport", "insecure-discovery", "insecure-skip-tls-verify",
    "cert", "key", "cacert", "auth-jwt-token", "user", "password", "discovery-srv", "discovery-srv-name",
];

/// As in Go's gRPC. Members may be set to disconnect clients that ping more often than etcdctl does.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// Environment variables that only one command reads, without their prefix.
const COMMAND_VARIABLES: [&str; 2] = ["WATCH_KEY", "WATCH_RANGE_END"];

const ETCDCTL_PREFIX: &str = "ETCDCTL_";
const KVORUMCTL_PREFIX: &str = "KVORUMCTL_";

/// The values of the global flags, from the command line and the environment.
#[derive(Clone)]
pub struct Settings {
    parsed: Parsed,
    pub printer: Printer,
    /// Trimmed.
    pub endpoints: Vec<String>,
    pub command_timeout: Duration,
    pub dial_timeout: Duration,
    pub credentials: Credentials,
    pub tls: TlsFiles,
}

/// How the client logs in.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    None,
    Token(String),
    Password { user: String, password: String },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub certificate: String,
    pub key: String,
    pub authorities: String,
    /// `--insecure-transport=false`: use TLS also for endpoints without a scheme.
    pub always: bool,
    /// The name that server certificates must have; empty for the host of the endpoint.
    pub server_name: String,
    pub skip_verify: bool,
}

impl Settings {
    /// Takes flags that are missing on the command line from the environment.
    ///
    /// # Errors
    /// When a flag is invalid or conflicts with a variable, and the errors of [`Self::from_flags`].
    pub fn read(parsed: &Parsed) -> Result<Self, Failure> {
        let (mut parsed, warnings) = with_environment(parsed, &environment())?;
        add_saved_credentials(&mut parsed);
        warnings.iter().for_each(|warning| eprintln!("{warning}"));
        if parsed.is_set(&DEBUG) {
            for flag in FLAGS {
                let value = parsed.value(flag);
                let shown = match flag.name {
                    name if name == PASSWORD.name || name == AUTH_JWT_TOKEN.name => "(not shown)",
                    name if name == USER.name => value.split(':').next().unwrap_or_default(),
                    name if name == ENDPOINTS.name => &without_passwords(&value.into_addresses()).join(","),
                    _ => value,
                };
                eprintln!("{KVORUMCTL_PREFIX}{}={shown}", variable_name(flag));
            }
        }
        Self::from_flags(parsed)
    }

    /// Reads the flags, but not the environment.
    ///
    /// # Errors
    /// When a flag is invalid, the lookup for `--discovery-srv` fails, or no password can be read.
    pub fn from_flags(parsed: Parsed) -> Result<Self, Failure> {
        for flag in [&CERT, &KEY, &CACERT, &CERTS_DIR] {
            if parsed.is_given(flag) && parsed.value(flag).is_empty() {
                return Err(Failure::usage(format!("empty string is passed to --{} option", flag.name)));
            }
        }
        let discovery = Discovery {
            domain: parsed.value(&DISCOVERY_SRV),
            suffix: parsed.value(&DISCOVERY_SRV_NAME),
            is_insecure_allowed: parsed.is_set(&INSECURE_DISCOVERY),
        };
        let discovered = if discovery.domain.is_empty() { Vec::new() } else { discovery.endpoints()? };
        let given = parsed.value(&ENDPOINTS).into_addresses();
        refuse_split_password(&given).map_err(|error| Failure::usage(format!("--endpoints: {error}")))?;
        let style = Style { is_hex: parsed.is_set(&HEX), value_only: false };
        let endpoints = if discovered.is_empty() { given } else { discovered };
        let [certificate, key, authorities] = tls_paths(&parsed, &endpoints)?;
        let password_file = password_file(&parsed)?;
        let mut settings = Self {
            endpoints,
            command_timeout: parsed.duration(&COMMAND_TIMEOUT),
            dial_timeout: match parsed.duration(&DIAL_TIMEOUT) {
                Duration::ZERO => Duration::MAX,
                limit => limit,
            },
            credentials: credentials(
                parsed.value(&USER),
                password_file.as_ref().map_or(parsed.value(&PASSWORD), |file| &file.password),
                parsed.value(&AUTH_JWT_TOKEN),
                "Password: ",
            )?,
            tls: TlsFiles {
                certificate,
                key,
                authorities,
                always: !parsed.is_set(&INSECURE_TRANSPORT),
                // With --insecure-discovery=false, server certificates must be valid for the domain.
                server_name: if discovery.is_insecure_allowed { String::new() } else { discovery.domain.to_owned() },
                skip_verify: parsed.is_set(&INSECURE_SKIP_TLS_VERIFY),
            },
            printer: Printer { format: Format::parse(parsed.value(&WRITE_OUT))?, style },
            parsed,
        };

        if let (Some(file), Credentials::Password { user, .. }) = (password_file, &settings.credentials)
            && let Some(password) = file.needed_with_mark(user, || settings.config(), settings.dial_timeout)
        {
            settings.credentials = Credentials::Password { user: user.clone(), password };
        }
        Ok(settings)
    }

    /// For a command whose time grows with the store: no limit, unless `--command-timeout` was set.
    pub fn long_command_timeout(&self) -> Duration {
        if self.has_command_timeout() { self.command_timeout } else { UNLIMITED }
    }

    /// Whether `--command-timeout` was set on the command line or in the environment.
    pub fn has_command_timeout(&self) -> bool {
        self.parsed.is_given(&COMMAND_TIMEOUT)
    }

    /// The client configuration for `--endpoints`.
    ///
    /// # Errors
    /// When there are no endpoints, or a TLS file cannot be used.
    pub fn config(&self) -> Result<Config, Failure> {
        self.config_of(&self.endpoints, &self.credentials, &self.tls)
    }

    /// The client configuration for other endpoints. Everything else comes from the flags. A single endpoint means that
    /// very member, which then answers even if it turns other clients away.
    ///
    /// # Errors
    /// When there are no endpoints, or a TLS file cannot be used.
    pub fn config_at(&self, endpoints: &[String]) -> Result<Config, Failure> {
        let config = self.config_of(endpoints, &self.credentials, &self.tls)?;
        Ok(if endpoints.len() == 1 { config.for_inspection() } else { config })
    }

    /// As [`Self::config_at`] for one member. A login needs a leader, so the password itself is the token.
    ///
    /// # Errors
    /// When a TLS file cannot be used.
    pub fn config_without_login(&self, endpoint: &str) -> Result<Config, Failure> {
        let credentials = match &self.credentials {
            Credentials::Password { user, password } => {
                &Credentials::Token(format!("Password {}.{}", STANDARD.encode(user), STANDARD.encode(password)))
            }
            other => other,
        };
        Ok(self.config_of(&[endpoint.to_owned()], credentials, &self.tls)?.for_inspection())
    }

    /// The client configuration for other endpoints, credentials and TLS settings. Timeouts and size limits come from
    /// the flags.
    ///
    /// # Errors
    /// When there are no endpoints, or a TLS file cannot be used.
    pub fn config_of(
        &self,
        endpoints: &[String],
        credentials: &Credentials,
        tls: &TlsFiles,
    ) -> Result<Config, Failure> {
        if endpoints.is_empty() {
            return Err(Failure::new(EXIT_BAD_CONNECTION, "etcdclient: no available endpoints"));
        }
        let tls_for_all = tls.is_for_all();
        let is_secure =
            |endpoint: &String| endpoint.to_ascii_lowercase().starts_with("https://") || endpoint.starts_with("unixs:");
        let needs_tls = tls_for_all || endpoints.iter().any(is_secure);
        let mut endpoints: Vec<String> = endpoints.iter().map(|endpoint| with_host(endpoint)).collect();
        if needs_tls && !tls_for_all {
            // Only endpoints with https:// or unixs: use TLS. The others need a scheme that says so.
            let has_no_scheme = |endpoint: &&mut String| !endpoint.contains("://") && !endpoint.starts_with("unix");
            endpoints.iter_mut().filter(has_no_scheme).for_each(|endpoint| endpoint.insert_str(0, "http://"));
        }
        let keepalive_time = match self.parsed.duration(&KEEPALIVE_TIME) {
            Duration::ZERO => Duration::ZERO,
            time => time.max(KEEPALIVE_TIME_MIN),
        };
        let mut config = Config::new(endpoints)
            .proxy_from_environment(true)
            .dial_timeout(self.dial_timeout)
            .request_timeout(self.command_timeout)
            .keepalive(keepalive_time, self.parsed.duration(&KEEPALIVE_TIMEOUT));
        if let Ok(bytes @ 1..) = usize::try_from(self.parsed.number(&MAX_REQUEST_BYTES)) {
            config = config.max_send_bytes(bytes);
        }
        if let Ok(bytes @ 1..) = usize::try_from(self.parsed.number(&MAX_RECV_BYTES)) {
            config = config.max_receive_bytes(bytes);
        }
        config = match credentials {
            Credentials::None => config,
            Credentials::Token(token) => config.token(token),
            Credentials::Password { user, password } => config.user(user, password),
        };
        if needs_tls {
            let to_failure = |error: kvorum_client::Error| Failure::new(EXIT_BAD_ARGUMENTS, error.to_string());
            config = config.tls(tls.load()?).map_err(to_failure)?;
        }
        Ok(config)
    }

    /// The variables, without their prefix, with which another command reaches the same cluster as the flags of this
    /// command line. They contain no login.
    pub fn connection_variables(&self, command_line: &Parsed) -> Vec<(String, String)> {
        let value = |flag: &Flag| match self.parsed.value(flag) {
            endpoints if flag.name == ENDPOINTS.name => without_passwords(&endpoints.into_addresses()).join(","),
            other => other.to_owned(),
        };
        let path = |flag: &Flag| std::path::absolute(value(flag)).unwrap_or_default().display().to_string();
        let files = [&CACERT, &CERT, &KEY, &CERTS_DIR].map(|flag| (flag, path(flag)));
        let others = [&ENDPOINTS, &DISCOVERY_SRV, &DISCOVERY_SRV_NAME, &INSECURE_DISCOVERY];
        let others = others.into_iter().chain([&INSECURE_TRANSPORT, &INSECURE_SKIP_TLS_VERIFY, &CERTS_USER]);
        let all = others.map(|flag| (flag, value(flag))).chain(files);
        all.filter(|(flag, _)| command_line.is_given(flag)).map(|(flag, value)| (variable_name(flag), value)).collect()
    }

    /// The folder of `--certs-dir`, or the default one if that is in use.
    pub fn certs_dir(&self) -> Option<CertsDir> {
        self.parsed.is_given(&CERTS_DIR).then(|| CertsDir::new(self.parsed.value(&CERTS_DIR)))
    }

    /// Whether the client logs in with a password.
    pub fn logs_in(&self) -> bool {
        matches!(self.credentials, Credentials::Password { .. })
    }
}

impl TlsFiles {
    /// Whether to use TLS for endpoints without a scheme.
    pub fn is_for_all(&self) -> bool {
        let files = [&self.certificate, &self.key, &self.authorities];
        self.always || self.skip_verify || files.iter().any(|file| !file.is_empty())
    }

    /// # Errors
    /// When a file cannot be read, or only one of certificate and private key was given.
    pub fn load(&self) -> Result<Tls, Failure> {
        let read = |path: &str| {
            let to_failure = |error: std::io::Error| {
                Failure::new(EXIT_BAD_ARGUMENTS, format!("open {path}: {}", golang::io_error_text(&error)))
                    .with_detail(kvorum_net::pem::remedy_for_unreadable(&error))
            };
            std::fs::read(path).map_err(to_failure)
        };
        let mut tls = Tls::new();
        match (self.certificate.is_empty(), self.key.is_empty()) {
            (true, true) => {}
            (false, false) => tls = tls.identity_pem(read(&self.certificate)?, read(&self.key)?),
            _ => {
                let text =
                    format!("KeyFile and CertFile must both be present[key: {}, cert: {}]", self.key, self.certificate);
                return Err(
                    Failure::new(EXIT_BAD_ARGUMENTS, text).with_detail("give both --cert and --key, or --certs-dir")
                );
            }
        }
        if !self.authorities.is_empty() {
            tls = tls.ca_pem(read(&self.authorities)?);
        }
        if !self.server_name.is_empty() {
            tls = tls.server_name(&self.server_name);
        }
        if self.skip_verify {
            tls = tls.insecure_skip_verify();
        }
        Ok(tls)
    }
}

/// The file of the client certificate, unless the command logs in with a password or a token.
pub fn login_certificate(parsed: &Parsed) -> Option<String> {
    let (mut parsed, _) = with_environment(parsed, &environment()).ok()?;
    add_saved_credentials(&mut parsed);
    let [certificate, ..] = tls_paths(&parsed, &[]).ok()?;
    [&USER, &AUTH_JWT_TOKEN].iter().all(|flag| parsed.value(flag).is_empty()).then_some(certificate)
}

/// Takes `--certs-dir` from the link that `kvorum init` or `kvorum join` has left, unless a flag names other
/// credentials or another cluster. Takes `--endpoints` from that folder, or from the one that is given.
fn add_saved_credentials(parsed: &mut Parsed) {
    let set = |parsed: &mut Parsed, flag, value: &str| parsed.set(flag, value).expect("the flag takes any text");
    let endpoints = parsed.is_given(&ENDPOINTS).then(|| parsed.value(&ENDPOINTS).into_addresses());
    let has_own = [&CERTS_DIR, &CACERT, &CERT, &KEY, &DISCOVERY_SRV].iter().any(|flag| parsed.is_given(flag));
    if !has_own && let Some(folder) = certs_dir::default_for(endpoints.as_deref()) {
        set(parsed, &CERTS_DIR, &folder.path().to_string_lossy());
    }

    if endpoints.is_none()
        && parsed.is_given(&CERTS_DIR)
        && let Some(saved) = certs_dir::endpoints_in(&CertsDir::new(parsed.value(&CERTS_DIR)))
    {
        set(parsed, &ENDPOINTS, &saved.join(","));
    }
}

fn environment() -> Vec<(String, String)> {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// The files of certificate, key and authorities. `--cert`, `--key` and `--cacert` override those in `--certs-dir`.
fn tls_paths(parsed: &Parsed, endpoints: &[String]) -> Result<[String; 3], Failure> {
    let [certificate, key, authorities] = [&CERT, &KEY, &CACERT].map(|flag| parsed.value(flag).to_owned());
    let user = parsed.value(&CERTS_USER);
    let has_own_certificate = !certificate.is_empty() || !key.is_empty();
    if !user.is_empty() && (has_own_certificate || !parsed.is_given(&CERTS_DIR)) {
        return Err(Failure::usage("--certs-user chooses a certificate in --certs-dir: give that flag, and no --cert"));
    }
    if !parsed.is_given(&CERTS_DIR) {
        return Ok([certificate, key, authorities]);
    }
    if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.to_ascii_lowercase().starts_with("http://")) {
        let endpoint = kvorum_client::without_password(endpoint);
        return Err(Failure::usage(format!(
            "the endpoint {endpoint} would bypass the TLS of --certs-dir: write https://, or leave that flag and its \
             variable out"
        )));
    }
    let folder = CertsDir::new(parsed.value(&CERTS_DIR));
    let text = |path: PathBuf| path.display().to_string();
    let authorities = if authorities.is_empty() { text(folder.authorities()) } else { authorities };
    if has_own_certificate {
        return Ok([certificate, key, authorities]);
    }
    let holder = certs_dir::choose(&folder, user)?;
    Ok([text(folder.certificate(&holder)), text(folder.key(&holder)), authorities])
}

/// Reads `--password-file`, unless `--password` or `--user` has the password.
fn password_file(parsed: &Parsed) -> Result<Option<PasswordFile>, Failure> {
    let [user, password, file] = [&USER, &PASSWORD, &PASSWORD_FILE].map(|flag| parsed.value(flag));
    if file.is_empty() || !password.is_empty() || user.contains(':') {
        return Ok(None);
    }
    if user.is_empty() {
        return Err(Failure::usage("--password-file needs --user"));
    }
    PasswordFile::read(file).map(Some)
}

/// Credentials from `--user`, `--password` and `--auth-jwt-token`. Asks for a missing password.
///
/// # Errors
/// When no password can be read.
pub fn credentials(user: &str, password: &str, token: &str, prompt: &str) -> Result<Credentials, Failure> {
    if !token.is_empty() {
        return Ok(Credentials::Token(token.to_owned()));
    }
    if user.is_empty() {
        return Ok(Credentials::None);
    }
    let (user, password) = match (password, user.split_once(':')) {
        ("", Some((user, password))) => (user, password.to_owned()),
        ("", None) => (user, terminal::ask_password(prompt)?),
        (password, _) => (user, password.to_owned()),
    };
    if user.is_empty() || password.is_empty() {
        // Like clientv3, log in only with both a user and a password.
        return Ok(Credentials::None);
    }
    Ok(Credentials::Password { user: user.to_owned(), password })
}

/// Adds `localhost` to an endpoint without a host, as Go does.
pub fn with_host(endpoint: &str) -> String {
    match endpoint.split_once("://") {
        Some((scheme, rest)) if rest.starts_with(':') => format!("{scheme}://localhost{rest}"),
        None if endpoint.starts_with(':') => format!("localhost{endpoint}"),
        _ => endpoint.to_owned(),
    }
}

fn variable_name(flag: &Flag) -> String {
    flag.name.to_uppercase().replace('-', "_")
}

fn has_variable(flag: &Flag, prefix: &str) -> bool {
    prefix == KVORUMCTL_PREFIX || FLAGS_OF_ETCDCTL.contains(&flag.name)
}

/// Whether the command would lack TLS, or show another user's certificate, because `flag` is not set to `value`.
fn is_unprotected_without(flag: &Flag, value: &str, parsed: &Parsed) -> bool {
    let has_any = |flags: &[&Flag]| flags.iter().any(|flag| parsed.is_given(flag));
    match flag.name {
        name if name == CERTS_DIR.name => {
            !has_any(&[&CERTS_DIR, &CACERT, &CERT]) && !CertsDir::new(value).is_of_other_program()
        }
        name if name == CERTS_USER.name => parsed.is_given(&CERTS_DIR) && !has_any(&[&CERTS_USER, &CERT]),
        _ => false,
    }
}

/// Adds flags from the environment. Also returns warnings about unknown and invalid variables.
fn with_environment(parsed: &Parsed, environment: &[(String, String)]) -> Result<(Parsed, Vec<String>), Failure> {
    let mut parsed = parsed.clone();
    let given: HashSet<&str> = FLAGS.iter().filter(|flag| parsed.is_given(flag)).map(|flag| flag.name).collect();
    let mut warnings = Vec::new();
    // KVORUMCTL_ comes last, so that it overrides ETCDCTL_.
    for prefix in [ETCDCTL_PREFIX, KVORUMCTL_PREFIX] {
        for flag in FLAGS.iter().filter(|flag| has_variable(flag, prefix) && !given.contains(flag.name)) {
            let name = format!("{prefix}{}", variable_name(flag));
            let value = environment.iter().find(|(other, value)| *other == name && !value.is_empty());
            if let Some((_, value)) = value {
                let value = match shell::between_quotes(value) {
                    // A password may have quotes, and `ETCDCTL_` variables must mean what they mean to etcdctl.
                    Some(_) if prefix == ETCDCTL_PREFIX || flag.name == PASSWORD.name => {
                        warnings.push(format!("Warning: {name}: {}", shell::KEPT_QUOTES));
                        value
                    }
                    unquoted => unquoted.unwrap_or(value),
                };
                // Like etcdctl, warn and ignore the value.
                if let Err(error) = parsed.set(flag, value) {
                    let value = golang::quote(value.as_bytes());
                    warnings.push(format!("Warning: invalid value {value} for {name}: {error}"));
                }
            }
        }
    }

    for (name, value) in environment {
        for prefix in [ETCDCTL_PREFIX, KVORUMCTL_PREFIX] {
            let Some(rest) = name.strip_prefix(prefix) else { continue };
            match FLAGS.iter().find(|flag| variable_name(flag) == rest) {
                None if COMMAND_VARIABLES.contains(&rest) => {}
                None => warnings.push(format!("Warning: unrecognized environment variable {name}")),
                Some(flag) if !has_variable(flag, prefix) => {
                    let right = format!("{KVORUMCTL_PREFIX}{rest}");
                    if !value.is_empty() && is_unprotected_without(flag, value, &parsed) {
                        let text = format!(
                            "{name} does not set --{}: rename it to {right}, or unset it if it belongs to another \
                             program",
                            flag.name
                        );
                        return Err(Failure::new(EXIT_BAD_ARGUMENTS, text));
                    }
                    warnings.push(format!("Warning: unrecognized environment variable {name}; did you mean {right}?"));
                }
                Some(flag) if prefix == ETCDCTL_PREFIX && given.contains(flag.name) => {
                    let text = format!("the variable {name} and its flag are both given: take one of them away");
                    return Err(Failure::new(EXIT_ERROR, text));
                }
                Some(_) => {}
            }
        }
    }
    Ok((parsed, warnings))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_flags(given: &[(&Flag, &str)], environment: &[(&str, &str)]) -> Result<(Parsed, Vec<String>), Failure> {
        let mut parsed = Parsed::default();
        for (flag, value) in given {
            parsed.set(flag, value).expect("valid value");
        }
        let environment: Vec<_> =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        with_environment(&parsed, &environment)
    }

    #[test]
    fn flags_are_read_from_the_environment() {
        let environment = [("ETCDCTL_ENDPOINTS", "a,b"), ("KVORUMCTL_ENDPOINTS", "c"), ("ETCDCTL_WRITE_OUT", "json")];
        let (parsed, warnings) = read_flags(&[], &environment).expect("valid environment");
        assert_eq!((parsed.value(&ENDPOINTS), parsed.value(&WRITE_OUT)), ("c", "json"));
        assert!(warnings.is_empty());
        let (parsed, _) =
            read_flags(&[(&ENDPOINTS, "d")], &[("KVORUMCTL_ENDPOINTS", "c")]).expect("flag overrides the variable");
        assert_eq!(parsed.value(&ENDPOINTS), "d");
    }

    #[test]
    fn quotes_that_an_env_file_has_kept_are_removed_or_named() {
        let environment = [("KVORUMCTL_CERTS_DIR", "\"certs\""), ("KVORUMCTL_PASSWORD", "'p'"), ("ETCDCTL_KEY", "'k'")];
        let (parsed, warnings) = read_flags(&[], &environment).expect("only warnings");
        assert_eq!([&CERTS_DIR, &PASSWORD, &KEY].map(|flag| parsed.value(flag)), ["certs", "'p'", "'k'"]);
        let warning = |name| format!("Warning: {name}: {}", shell::KEPT_QUOTES);
        assert_eq!(warnings, ["ETCDCTL_KEY", "KVORUMCTL_PASSWORD"].map(warning));
    }

    #[test]
    fn pings_are_no_more_frequent_than_those_of_etcdctl() {
        for (given, used) in [("2s", "10s"), ("9s", "10s"), ("11s", "11s"), ("0", "0ns")] {
            let (parsed, _) = read_flags(&[(&KEEPALIVE_TIME, given)], &[]).expect("a valid flag");
            let config = Settings::from_flags(parsed).and_then(|settings| settings.config()).expect("valid settings");
            assert!(format!("{config:?}").contains(&format!("keepalive_time: {used},")), "{given}: {config:?}");
        }
    }

    #[test]
    fn an_endpoint_without_a_host_means_localhost() {
        assert_eq!(with_host(":2379"), "localhost:2379");
        assert_eq!(with_host("https://:2379"), "https://localhost:2379");
        assert_eq!(with_host("http://[::1]:2379"), "http://[::1]:2379");
    }

    #[test]
    fn invalid_variables_cause_warnings_and_conflicts_are_errors() {
        let (_, warnings) = read_flags(&[], &[("ETCDCTL_NO", "x"), ("ETCDCTL_WATCH_KEY", "k"), ("OTHER", "y")])
            .expect("only a warning");
        assert_eq!(warnings, ["Warning: unrecognized environment variable ETCDCTL_NO"]);
        let failure =
            read_flags(&[(&HEX, "true")], &[("ETCDCTL_HEX", "true")]).expect_err("flag and variable are both set");
        assert_eq!(failure.exit_code, EXIT_ERROR);
        assert!(failure.message.contains("ETCDCTL_HEX and its flag"), "{failure:?}");
        let (parsed, warnings) = read_flags(&[], &[("ETCDCTL_DIAL_TIMEOUT", "x")]).expect("only a warning");
        assert_eq!(parsed.value(&DIAL_TIMEOUT), "2s");
        assert_eq!(warnings, ["Warning: invalid value \"x\" for ETCDCTL_DIAL_TIMEOUT: time: invalid duration \"x\""]);
    }
}
