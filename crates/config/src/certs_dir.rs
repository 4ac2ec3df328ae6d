//! `--certs-dir`: sets etcd's TLS flags for both ports from a folder of `kvorumutl certs`, and makes the default URLs
//! https. It promises mutual TLS, so it refuses every setting that would weaken or replace that.

use std::path::Path;

use kvorum_base::golang::{self, quote};
use kvorum_base::urls::{Scheme, Url};
use kvorum_net::certs_dir::{CertsDir, Holder, MEMBER_MARK, files_text};

use super::arguments::Values;
use super::{ConfigError, DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME, error, flags};

const URL_FLAGS: [&str; 5] = [
    "listen-client-urls",
    "advertise-client-urls",
    "listen-client-http-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
];

pub(super) fn apply(values: &mut Values) -> Result<(), ConfigError> {
    let folder = values.text("certs-dir");
    if folder.is_empty() {
        return Ok(());
    }
    secure_urls(values)?;
    let folder = CertsDir::new(folder);
    let member = Holder::Member(values.text("name"));
    let text = |path: &Path| path.display().to_string();
    let files = [
        ("cert-file", text(&folder.certificate(&member))),
        ("key-file", text(&folder.key(&member))),
        ("trusted-ca-file", text(&folder.authorities())),
    ];
    for prefix in ["", "peer-"] {
        for (name, path) in &files {
            let name = format!("{prefix}{name}");
            if !values.text(&name).is_empty() {
                return error(format!("--certs-dir replaces --{name}: remove one of them"));
            }
            values.replace_default(&name, path);
        }
        if values.bool(&format!("{prefix}auto-tls")) {
            return error(format!("--certs-dir replaces --{prefix}auto-tls: remove one of them"));
        }
        let name = format!("{prefix}client-cert-auth");
        if values.is_given(&name) && !values.bool(&name) {
            return error(format!("--certs-dir always asks for certificates: remove --{name}=false"));
        }
        values.replace_default(&name, "true");
    }
    if values.texts("peer-cert-allowed-cn").is_empty() && values.texts("peer-cert-allowed-hostname").is_empty() {
        values.replace_default("peer-cert-allowed-hostname", MEMBER_MARK);
    }
    check_certificate_exists(&folder, &member)
}

/// Whether etcd's flags give one of the ports a certificate.
pub(super) fn has_other_tls(values: &Values) -> bool {
    let has_tls =
        |prefix| !values.text(&format!("{prefix}cert-file")).is_empty() || values.bool(&format!("{prefix}auto-tls"));
    has_tls("") || has_tls("peer-")
}

/// Whether the files that [`apply`] has chosen can be opened.
pub(super) fn check_files(values: &Values) -> Result<(), ConfigError> {
    if values.text("certs-dir").is_empty() {
        return Ok(());
    }
    for path in ["cert-file", "key-file", "trusted-ca-file"].map(|name| values.text(name)) {
        if let Err(reason) = std::fs::File::open(&path) {
            return error(format!("open {path}: {}", golang::io_error_text(&reason)));
        }
    }
    Ok(())
}

fn secure_urls(values: &mut Values) -> Result<(), ConfigError> {
    let secured = |urls: &str| urls.replace("http://", "https://");
    for name in URL_FLAGS {
        let flag = flags::find(name).expect("it is in the table");
        // A configuration file always counts as giving the advertised URL.
        if values.is_default(flag) && (!values.is_given(name) || name == "advertise-client-urls") {
            values.replace_default(name, &secured(flag.default));
        }
        values.urls(name).iter().try_for_each(|url| refuse_plain(name, url))?;
    }
    let members = values.text("initial-cluster");
    if members != DEFAULT_INITIAL_CLUSTER {
        let mut urls = members.split(',').filter_map(|member| Url::parse(member.split_once('=')?.1).ok());
        return urls.try_for_each(|url| refuse_plain("initial-cluster", &url));
    }
    // With another name, the initial cluster follows the advertised URLs.
    if values.text("name") == DEFAULT_NAME {
        values.replace_default("initial-cluster", &secured(&members));
    }
    Ok(())
}

fn refuse_plain(flag: &str, url: &Url) -> Result<(), ConfigError> {
    if url.scheme() != Scheme::Http {
        return Ok(());
    }
    error(format!(
        "--{flag} has {url}, which would bypass the TLS of --certs-dir: write https://{}. For ports with and without \
         TLS, use --cert-file and the flags beside it instead",
        url.host_port()
    ))
}

fn check_certificate_exists(folder: &CertsDir, member: &Holder) -> Result<(), ConfigError> {
    let path = folder.path().display();
    let problem = match folder.holders() {
        Ok(holders) if holders.contains(member) => return Ok(()),
        Ok(holders) => format!("no {member}.crt for --name {} (it has {})", quote(member.name()), files_text(&holders)),
        // A folder that may not be listed can still have readable files.
        Err(_) if folder.certificate(member).exists() => return Ok(()),
        Err(reason) => golang::io_error_text(&reason).to_string(),
    };
    error(format!(
        "--certs-dir {path}: {problem}. Correct the flags, or make the certificate with `kvorumutl certs create \
         --certs-dir {path} --members {}=HOST`",
        member.name()
    ))
}

#[cfg(test)]
mod tests {
    use kvorum_base::urls::join;
    use kvorum_testkit::Folder;

    use crate::{Command, Config, Failure, parse, parse_text};

    fn folder() -> Folder {
        let folder = Folder::new();
        for name in ["member-default.crt", "member-m1.crt"] {
            std::fs::write(folder.join(name), "").expect("a new file");
        }
        folder
    }

    fn outcome(parsed: Result<Command, Failure>) -> Result<Box<Config>, String> {
        match parsed {
            Ok(Command::Serve { config, .. }) => Ok(config),
            Err(Failure::Refused { message, .. }) => Err(message),
            other => panic!("{other:?}"),
        }
    }

    fn with_flags(folder: &Folder, flags: &str) -> Result<Box<Config>, String> {
        let line = format!("--certs-dir {} {flags}", folder.path().display());
        outcome(parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>(), &[]))
    }

    #[test]
    fn the_folder_gives_both_ports_mutual_tls_at_the_default_addresses() {
        let folder = folder();
        for name in ["default", "m1"] {
            let file = format!("name: {name}\ncerts-dir: {}", folder.path().display());
            for config in [with_flags(&folder, &format!("--name {name}")), outcome(parse_text("f", file, Vec::new()))] {
                let config = config.expect("accepted");
                let listen = &config.listen;
                for options in [&listen.client_tls, &listen.peer_tls] {
                    assert_eq!(options.key_file, Some(folder.join(format!("member-{name}.key"))));
                    assert_eq!(options.trusted_ca_file, Some(folder.join("ca.crt")));
                    assert!(options.client_cert_auth);
                }
                assert_eq!(listen.peer_tls.allowed_hostnames, [super::MEMBER_MARK]);
                assert_eq!(join(&listen.listen_client_urls), "https://localhost:2379");
                assert_eq!(join(&listen.advertise_client_urls), "https://localhost:2379");
                assert_eq!(join(&listen.listen_peer_urls), "https://localhost:2380");
                assert_eq!(config.cluster.initial_cluster, format!("{name}=https://localhost:2380"));
            }
        }
        with_flags(&folder, "--listen-metrics-urls http://127.0.0.1:2381").expect("probes need no certificate");
    }

    #[test]
    fn what_contradicts_the_folder_is_refused() {
        let folder = folder();
        for (flags, reason) in [
            ("--listen-client-urls http://localhost:2379", "write https://localhost:2379"),
            ("--listen-peer-urls https://127.0.0.1:1,http://127.0.0.1:2", "--listen-peer-urls has http://127.0.0.1:2"),
            ("--initial-cluster default=https://localhost:2380,b=http://b:1", "--initial-cluster has http://b:1"),
            ("--listen-client-urls https://127.0.0.1:1", "--advertise-client-urls is required"),
            ("--peer-key-file k", "replaces --peer-key-file"),
            ("--auto-tls", "replaces --auto-tls"),
            ("--client-cert-auth=false", "remove --client-cert-auth=false"),
            ("--name m2", r#"no member-m2.crt for --name "m2" (it has member-default.crt, member-m1.crt)"#),
            ("--certs-dir /no/folder", "no such file or directory. Correct the flags, or make the certificate"),
        ] {
            let refusal = with_flags(&folder, flags).expect_err(flags);
            assert!(refusal.contains(reason), "{flags}: {refusal}");
        }
    }
}
