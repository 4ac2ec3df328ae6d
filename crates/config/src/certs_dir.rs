//! `--certs-dir`: sets etcd's TLS flags for the client and peer ports from a folder that `kvorumutl certs` wrote, and
//! makes the default URLs https. The flag promises mutual TLS, so every setting that would weaken or replace mutual TLS
//! is refused.

use std::time::Duration;

use kvorum_base::golang::{self, quote};
use kvorum_base::urls::{Scheme, Url};
use kvorum_net::certs_dir::{CertsDir, Holder, MEMBER_MARK, files_text};

use super::arguments::Values;
use super::flags::{self, Flag, TypedFlag};
use super::saved::SavedFiles;
use super::tls::{CLIENT_FLAGS, PEER_FLAGS};
use super::{ConfigError, DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME, error};

/// A member looks at its certificate at most once a second, and must get several chances to renew it.
const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(10);

const URL_FLAGS: [TypedFlag<Vec<Url>>; 5] = [
    flags::LISTEN_CLIENT_URLS,
    flags::ADVERTISE_CLIENT_URLS,
    flags::LISTEN_CLIENT_HTTP_URLS,
    flags::LISTEN_PEER_URLS,
    flags::INITIAL_ADVERTISE_PEER_URLS,
];

pub(super) fn apply(values: &mut Values) -> Result<(), ConfigError> {
    let folder = values.get(&flags::CERTS_DIR);
    let saved = SavedFiles::in_directory(values.data_dir());
    if saved.certs.keyring().exists() && !saved.settings.exists() && !values.is_given(&flags::NAME) {
        return error(format!(
            "{} is missing. Repeat an interrupted `kvorum init` or `kvorum join`. Otherwise copy that file from \
             another member, and correct its name and URLs",
            saved.settings.display()
        ));
    }
    if folder.is_empty() {
        return Ok(());
    }
    secure_urls(values)?;
    let folder = CertsDir::new(folder);
    let member = Holder::Member(values.get(&flags::NAME));

    let of_clients = if folder.keyring().exists() { folder.trusted_clients() } else { folder.authorities() };
    for (side, trusted) in [(CLIENT_FLAGS, of_clients), (PEER_FLAGS, folder.authorities())] {
        let files = [
            (side.cert_file, folder.certificate(&member)),
            (side.key_file, folder.key(&member)),
            (side.trusted_ca_file, trusted),
        ];
        for (flag, path) in &files {
            if !values.get(flag).is_empty() {
                return error(format!("--certs-dir replaces --{}: remove one of them", flag.name));
            }
            values.replace_default(flag, &path.display().to_string());
        }

        if values.get(&side.auto_tls) {
            return error(format!("--certs-dir replaces --{}: remove one of them", side.auto_tls.name));
        }
        let cert_auth = &side.client_cert_auth;
        if values.is_given(cert_auth) && !values.get(cert_auth) {
            return error(format!("--certs-dir always asks for certificates: remove --{}=false", cert_auth.name));
        }
        values.replace_default(cert_auth, "true");
    }

    if values.get(&flags::PEER_CERT_ALLOWED_CN).is_empty() && values.get(&flags::PEER_CERT_ALLOWED_HOSTNAME).is_empty()
    {
        values.replace_default(&flags::PEER_CERT_ALLOWED_HOSTNAME, MEMBER_MARK);
    }

    // A member with a keyring makes its certificate itself. One that has lost it would ignore later revocations.
    if folder.keyring().exists() {
        Ok(())
    } else if folder.path() == saved.certs.path() && folder.trusted_clients().exists() {
        error(format!(
            "{} is missing. If this member was removed from its cluster, stop it, or run `kvorum join --reset`. \
             Otherwise copy that file from another member",
            folder.keyring().display()
        ))
    } else if folder.path() == saved.certs.path() && !folder.path().exists() {
        error(format!(
            "{} is missing. Mount the volume of the data directory. If its data are lost, run `kvorum join` with a \
             token from `kvorumctl token create`",
            folder.path().display()
        ))
    } else {
        check_certificate_exists(&folder, &member)
    }
}

pub(super) fn certificate_lifetime(values: &Values) -> Result<Duration, ConfigError> {
    match values.get(&flags::CERTIFICATE_LIFETIME).or_zero() {
        lifetime if lifetime >= CERTIFICATE_LIFETIME_MIN => Ok(lifetime),
        _ => error(format!("--certificate-lifetime must be at least {}s", CERTIFICATE_LIFETIME_MIN.as_secs())),
    }
}

/// Whether etcd's TLS flags give the client port or the peer port a certificate, from a file or generated.
pub(super) fn has_other_tls(values: &Values) -> bool {
    [CLIENT_FLAGS, PEER_FLAGS].iter().any(|side| side.has_certificate(values))
}

fn secure_urls(values: &mut Values) -> Result<(), ConfigError> {
    let secured = |urls: &str| urls.replace("http://", "https://");
    for flag in &URL_FLAGS {
        // With a configuration file, --advertise-client-urls always counts as given, so only its value shows that it is
        // the default.
        if values.is_default(flag) && (!values.is_given(flag) || flag.is(&flags::ADVERTISE_CLIENT_URLS)) {
            values.replace_default(flag, &secured(flag.default));
        }
        values.get(flag).iter().try_for_each(|url| refuse_plain(flag, url))?;
    }
    let members = values.get(&flags::INITIAL_CLUSTER);
    if members != DEFAULT_INITIAL_CLUSTER {
        let mut urls = members.split(',').filter_map(|member| Url::parse(member.split_once('=')?.1).ok());
        return urls.try_for_each(|url| refuse_plain(&flags::INITIAL_CLUSTER, &url));
    }
    // If --name is not the default, `Config::from_values` derives the initial cluster from the advertised URLs, which
    // are https already.
    if values.get(&flags::NAME) == DEFAULT_NAME {
        values.replace_default(&flags::INITIAL_CLUSTER, &secured(&members));
    }
    Ok(())
}

fn refuse_plain(flag: &Flag, url: &Url) -> Result<(), ConfigError> {
    if url.scheme() != Scheme::Http {
        return Ok(());
    }
    error(format!(
        "--{} has {url}, which would bypass the TLS of --certs-dir: write https://{}. For ports with and without \
         TLS, use --cert-file and the flags beside it instead",
        flag.name,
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
    error(format!("--certs-dir {path}: {problem}. Correct the flags, or {}", folder.remedy_for_missing(member)))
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
            ("--certs-dir /no/folder", "no such file or directory. Correct the flags, or copy ca.crt"),
        ] {
            let refusal = with_flags(&folder, flags).expect_err(flags);
            assert!(refusal.contains(reason), "{flags}: {refusal}");
        }
    }

    #[test]
    fn only_the_folder_of_the_authority_is_told_to_make_a_certificate() {
        let folder = folder();
        let create = format!("certs create --certs-dir {} --members '$m'=HOST`", folder.path().display());
        let refusal = with_flags(&folder, "--name $m").expect_err("it has no certificate");
        assert!(refusal.contains("from the folder that has the cluster's ca.key") && !refusal.contains(&create));

        std::fs::write(folder.join("ca.key"), "").expect("a new file");
        let refusal = with_flags(&folder, "--name $m").expect_err("it has no certificate");
        assert!(refusal.contains(&create), "{refusal}");
    }
}
