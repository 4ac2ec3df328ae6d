//! Reads a configuration from etcdctl's environment variables. Errors name the variable and never quote its value.

use std::collections::HashMap;
use std::ffi::OsString;
use std::time::Duration;

use super::Config;
use crate::error::{Error, Result};

const PREFIX: &str = "ETCDCTL_";

/// The shortest time between pings, and the ping timeout that a value of zero stands for. Both are as in Go's gRPC.
const GRPC_KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
const GRPC_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

impl Config {
    /// The configuration that etcdctl would take from the environment. An empty variable counts as not set; options
    /// without a variable keep the defaults of [`Config::new`]. As in etcdctl, `HTTPS_PROXY` applies.
    ///
    /// | `ETCDCTL_…` | meaning |
    /// |---|---|
    /// | `ENDPOINTS` | separated by commas; `127.0.0.1:2379` by default |
    /// | `USER`, `PASSWORD` | `name:password`, or the name and the password apart |
    /// | `AUTH_JWT_TOKEN` | [`Config::token`], used instead of a user |
    /// | `CACERT`; `CERT`, `KEY` | files of the authorities, and of the client's certificate; they turn TLS on |
    /// | `INSECURE_TRANSPORT=false`, `INSECURE_SKIP_TLS_VERIFY=true` | TLS with the system's authorities; without verification |
    /// | `DIAL_TIMEOUT`, `COMMAND_TIMEOUT` | [`Config::dial_timeout`], [`Config::request_timeout`]: `500ms`, `1m30s` |
    /// | `KEEPALIVE_TIME`, `KEEPALIVE_TIMEOUT` | [`Config::keepalive`]; the time is at least 10 s, or 0 for no pings |
    /// | `MAX_REQUEST_BYTES`, `MAX_RECV_BYTES` | [`Config::max_send_bytes`], [`Config::max_receive_bytes`]; 0 for the default |
    ///
    /// # Errors
    /// Fails for an invalid value (which etcdctl would not report), for a user without a password (for which etcdctl
    /// would prompt), for `ETCDCTL_DISCOVERY_SRV`, which is not supported, and for TLS without the feature `tls` or
    /// with unusable files.
    pub fn from_env() -> Result<Self> {
        Ok(Self::from_variables(std::env::vars_os())?.proxy_from_environment(true))
    }

    /// As [`Self::from_env`], from these names and values instead of the environment, and without a proxy.
    ///
    /// ```
    /// use kvorum_client::Config;
    ///
    /// let error = Config::from_variables([("ETCDCTL_DIAL_TIMEOUT", "3")]).unwrap_err();
    /// assert_eq!(error.text(), "ETCDCTL_DIAL_TIMEOUT must be a duration such as 500ms or 1m30s");
    /// ```
    ///
    /// # Errors
    /// As [`Self::from_env`].
    pub fn from_variables(
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self> {
        let variables = Variables(variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect());
        if variables.raw("DISCOVERY_SRV").is_some() {
            return Err(invalid("DISCOVERY_SRV", "is not supported: list the members in ETCDCTL_ENDPOINTS instead"));
        }

        let mut config = Self::new(variables.text("ENDPOINTS")?.unwrap_or("127.0.0.1:2379"));
        if config.endpoints.is_empty() {
            return Err(invalid("ENDPOINTS", "must name at least one endpoint"));
        }

        if let Some(timeout) = variables.duration("DIAL_TIMEOUT")? {
            config = config.dial_timeout(timeout);
        }
        if let Some(timeout) = variables.duration("COMMAND_TIMEOUT")? {
            config = config.request_timeout(timeout);
        }

        if let Some(time) = variables.duration("KEEPALIVE_TIME")? {
            config.keepalive_time = if time.is_zero() { time } else { time.max(GRPC_KEEPALIVE_TIME_MIN) };
        }
        if let Some(timeout) = variables.duration("KEEPALIVE_TIMEOUT")? {
            config.keepalive_timeout = if timeout.is_zero() { GRPC_KEEPALIVE_TIMEOUT } else { timeout };
        }

        if let Some(bytes @ 1..) = variables.bytes("MAX_REQUEST_BYTES")? {
            config = config.max_send_bytes(bytes);
        }
        if let Some(bytes @ 1..) = variables.bytes("MAX_RECV_BYTES")? {
            config = config.max_receive_bytes(bytes);
        }

        with_tls(with_credentials(config, &variables)?, &variables)
    }
}

fn with_credentials(config: Config, variables: &Variables) -> Result<Config> {
    if let Some(token) = variables.text("AUTH_JWT_TOKEN")? {
        return Ok(config.token(token));
    }
    let Some(user) = variables.text("USER")? else { return Ok(config) };
    match variables.text("PASSWORD")?.map(|password| (user, password)).or_else(|| user.split_once(':')) {
        // Like clientv3, log in only if both the name and the password are non-empty.
        Some(("", _) | (_, "")) => Ok(config),
        Some((name, password)) => Ok(config.user(name, password)),
        None => Err(invalid("USER", "has no password: write name:password, or set ETCDCTL_PASSWORD")),
    }
}

fn with_tls(config: Config, variables: &Variables) -> Result<Config> {
    let authorities = variables.raw("CACERT");
    let identity = match (variables.raw("CERT"), variables.raw("KEY")) {
        (Some(_), None) => return Err(invalid("CERT", "needs ETCDCTL_KEY")),
        (None, Some(_)) => return Err(invalid("KEY", "needs ETCDCTL_CERT")),
        (certificate, key) => certificate.zip(key),
    };

    let skips_verification = variables.switch("INSECURE_SKIP_TLS_VERIFY")? == Some(true);
    let is_required = variables.switch("INSECURE_TRANSPORT")? == Some(false);
    let mut schemes = config.endpoints.iter().filter_map(|endpoint| Some(endpoint.split_once(':')?.0));
    let has_secure_endpoint = schemes.any(|scheme| scheme.eq_ignore_ascii_case("https") || scheme == "unixs");
    if !(authorities.is_some() || identity.is_some() || skips_verification || is_required || has_secure_endpoint) {
        return Ok(config);
    }

    #[cfg(feature = "tls-no-provider")]
    {
        let mut tls = crate::tls::Tls::new();
        if let Some(authorities) = authorities {
            tls = tls.ca_file(authorities);
        }
        if let Some((certificate, key)) = identity {
            tls = tls.identity_files(certificate, key);
        }
        config.tls(if skips_verification { tls.insecure_skip_verify() } else { tls })
    }
    #[cfg(not(feature = "tls-no-provider"))]
    Err(Error::configuration("the ETCDCTL_ variables ask for TLS: enable the feature `tls` of kvorum-client"))
}

fn invalid(name: &str, why: &str) -> Error {
    Error::configuration(format!("{PREFIX}{name} {why}"))
}

/// Variables, looked up by their names without the prefix.
struct Variables(HashMap<OsString, OsString>);

impl Variables {
    fn raw(&self, name: &str) -> Option<&OsString> {
        self.0.get(&OsString::from(format!("{PREFIX}{name}"))).filter(|value| !value.is_empty())
    }

    fn parsed<'a, T>(&'a self, name: &str, form: &str, parse: fn(&'a str) -> Option<T>) -> Result<Option<T>> {
        let parsed = self.raw(name).map(|value| value.to_str().and_then(parse));
        parsed.map(|value| value.ok_or_else(|| invalid(name, &format!("must be {form}")))).transpose()
    }

    fn text(&self, name: &str) -> Result<Option<&str>> {
        self.parsed(name, "valid UTF-8", Some)
    }

    fn duration(&self, name: &str) -> Result<Option<Duration>> {
        self.parsed(name, "a duration such as 500ms or 1m30s", parse_duration)
    }

    fn bytes(&self, name: &str) -> Result<Option<usize>> {
        // Refuse a leading zero, because Go would read such a number in another base.
        let parse = |text: &str| text.parse().ok().filter(|bytes: &usize| bytes.to_string() == text);
        self.parsed(name, "a decimal number of bytes", parse)
    }

    fn switch(&self, name: &str) -> Result<Option<bool>> {
        self.parsed(name, "true or false", |text| match text {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
            _ => None,
        })
    }
}

/// Parses a non-negative duration in Go's syntax. `kvorum-base` has such a parser too, but would add its dependencies
/// to every program that uses the client.
fn parse_duration(text: &str) -> Option<Duration> {
    let is_digit = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut total = Duration::ZERO;
    if rest == "0" {
        return Some(total);
    }
    loop {
        let (number, after) = rest.split_at(rest.find(|character| !is_digit(character))?);
        let (unit, after) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        let unit_seconds = match unit {
            "ns" => 1e-9,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        total = total.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * unit_seconds).ok()?)?;
        rest = after;
        if rest.is_empty() {
            return i64::try_from(total.as_nanos()).is_ok().then_some(total);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::config::{Credentials, DEFAULT_MAX_SEND_BYTES};

    /// Reads words such as `USER=a`.
    fn read(words: &str) -> Result<Config> {
        let variables = words.split(' ').filter_map(|word| word.split_once('='));
        Config::from_variables(variables.map(|(name, value)| (format!("{PREFIX}{name}"), value)))
    }

    #[test]
    fn limits_and_defaults() {
        let config = read("ENDPOINTS= API=3 WRITE_OUT=json MAX_REQUEST_BYTES=0 KEEPALIVE_TIME=2s").unwrap();
        assert_eq!(config.endpoints, ["127.0.0.1:2379"]);
        assert_eq!((config.max_send_bytes, config.keepalive_time.as_secs()), (DEFAULT_MAX_SEND_BYTES, 10));
        assert!(!config.has_tls());
        let config = read("MAX_REQUEST_BYTES=7 MAX_RECV_BYTES=8 COMMAND_TIMEOUT=9s KEEPALIVE_TIMEOUT=1s").unwrap();
        assert_eq!((config.max_send_bytes, config.max_receive_bytes), (7, 8));
        assert_eq!((config.request_timeout.as_secs(), config.keepalive_timeout.as_secs()), (9, 1));
        let config = read("DIAL_TIMEOUT=0 KEEPALIVE_TIME=0s").unwrap();
        assert_eq!((config.dial_timeout, config.keepalive_time), (Duration::MAX, Duration::ZERO));
    }

    #[test]
    fn credentials() {
        for (words, expected) in [
            ("USER=a:b:c", "a / b:c"),
            ("USER=a:b PASSWORD=c", "a:b / c"),
            ("USER=a AUTH_JWT_TOKEN=t", "t"),
            ("USER=a:", ""),
            ("PASSWORD=b", ""),
        ] {
            let found = match read(words).unwrap().credentials {
                Credentials::Password { user, password } => format!("{user} / {password}"),
                Credentials::Token(token) => token,
                Credentials::None | Credentials::Source(_) => String::new(),
            };
            assert_eq!(found, expected, "{words}");
        }
    }

    #[test]
    fn errors_name_the_variable_but_not_its_value() {
        let wrong = ["USER", "CERT", "KEY", "DISCOVERY_SRV", "INSECURE_TRANSPORT", "MAX_RECV_BYTES", "DIAL_TIMEOUT"];
        let wrong = wrong.map(|name| format!("{name}=secret"));
        for word in wrong.iter().map(String::as_str).chain(["ENDPOINTS=,", "MAX_RECV_BYTES=010"]) {
            let text = read(word).unwrap_err().to_string();
            let name = word.split_once('=').unwrap().0;
            assert!(text.starts_with(&format!("ETCDCTL_{name} ")) && !text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn durations() {
        for (text, microseconds) in [("1m30s", 90_000_000), ("+.5h", 1_800_000_000), ("1.ms", 1_000), ("7\u{b5}s", 7)] {
            assert_eq!(parse_duration(text), Some(Duration::from_micros(microseconds)), "{text}");
        }
        for text in ["", "+", "5", "s", ".s", "1.2.3s", "1s5", "-1s", "1d", "1 s", "1e3s", "9999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
