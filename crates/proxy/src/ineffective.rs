//! Warns about settings of a proxy that guard access, and are not in effect. etcd starts with them, so they stop no
//! start.

use kvorum_base::flags::{Flag, Parsed};

use crate::flags::{
    AUTO_TLS, CA_CERT, CA_FILE, CERT_FILE, CIPHER_SUITES, CRL_FILE, DISCOVERY_SRV, GATEWAY_CA_FILE, KEY_FILE,
    TLS_MIN_VERSION,
};

/// The flags of the gRPC proxy that somebody may try to set by a variable, as for a member.
const TLS_FLAGS: [Flag; 6] = [CERT_FILE, KEY_FILE, CA_FILE, CRL_FILE, AUTO_TLS, CA_CERT];

pub fn warn_for_gateway(parsed: &Parsed) {
    log(of_gateway(parsed));
}

pub fn warn_for_grpc_proxy(parsed: &Parsed) {
    log(of_grpc_proxy(parsed, |name| std::env::var_os(name).is_some_and(|value| !value.is_empty())));
}

fn log(warnings: Vec<String>) {
    for warning in warnings {
        tracing::warn!("{warning}");
    }
}

fn of_gateway(parsed: &Parsed) -> Vec<String> {
    let is_unused = has(parsed, &GATEWAY_CA_FILE) && !has(parsed, &DISCOVERY_SRV);
    let unused = "--trusted-ca-file has no effect without --discovery-srv: the gateway checks no certificate of a \
                  client. Give the members --client-cert-auth";
    is_unused.then(|| unused.to_owned()).into_iter().chain(stray_arguments(parsed)).collect()
}

fn of_grpc_proxy(parsed: &Parsed, has_variable: impl Fn(&str) -> bool) -> Vec<String> {
    let mut warnings = Vec::from_iter(stray_arguments(parsed));
    if has(parsed, &CRL_FILE) && !has(parsed, &CA_FILE) {
        warnings.push("--client-crl-file has no effect: give --trusted-ca-file, to ask for certificates".to_owned());
    }
    if !has(parsed, &CERT_FILE) && !parsed.is_set(&AUTO_TLS) {
        let unused = [CIPHER_SUITES, TLS_MIN_VERSION].into_iter().filter(|flag| parsed.value(flag) != flag.default);
        warnings.extend(unused.map(|flag| format!("--{} has no effect: give --cert-file and --key-file", flag.name)));
    }

    for flag in TLS_FLAGS.iter().filter(|flag| !parsed.is_given(flag)) {
        let names = ["ETCD", "KVORUM"].map(|prefix| format!("{prefix}_{}", flag.name.to_uppercase().replace('-', "_")));
        let ignored = |name| format!("{name} is ignored, because a proxy reads no variables: give --{}", flag.name);
        warnings.extend(names.into_iter().filter(|name| has_variable(name)).map(ignored));
    }
    warnings
}

/// `--insecure-skip-tls-verify false` turns that switch on, and leaves `false` as an argument.
fn stray_arguments(parsed: &Parsed) -> Option<String> {
    let warning = "ignored arguments that are no flags. A switch takes no value after a space: write --SWITCH=false";
    (parsed.operands.len() > 1).then(|| warning.to_owned())
}

fn has(parsed: &Parsed, flag: &Flag) -> bool {
    !parsed.value(flag).is_empty()
}

#[cfg(test)]
mod tests {
    use kvorum_base::flags::{Word, parse};

    use super::*;
    use crate::flags::{GATEWAY_FLAGS, GRPC_PROXY_FLAGS};

    fn parsed(flags: &[Flag], line: &str) -> Parsed {
        let words: Vec<Word> = line.split(' ').map(Word::from).collect();
        parse(&flags.iter().collect::<Vec<_>>(), &words).expect("valid flags")
    }

    #[test]
    fn a_protection_without_effect_is_named() {
        for (line, variable, expected) in [
            ("start", "ETCD_VERSION", ""),
            ("start --cert-file c --trusted-ca-file a --client-crl-file l", "ETCD_CERT_FILE", ""),
            ("start --insecure-skip-tls-verify false", "", "write --SWITCH=false"),
            ("start --auto-tls --client-crl-file l", "", "give --trusted-ca-file"),
            ("start --tls-min-version TLS1.3", "", "--tls-min-version has no effect"),
            ("start --cert-file c", "ETCD_TRUSTED_CA_FILE", "give --trusted-ca-file"),
        ] {
            let warnings = of_grpc_proxy(&parsed(GRPC_PROXY_FLAGS, line), |name| name == variable).concat();
            assert!(warnings.contains(expected) && warnings.is_empty() == expected.is_empty(), "{line}: {warnings}");
        }
        assert_eq!(of_gateway(&parsed(GATEWAY_FLAGS, "start --trusted-ca-file a")).len(), 1);
        assert_eq!(of_gateway(&parsed(GATEWAY_FLAGS, "start --trusted-ca-file a --discovery-srv d")).len(), 0);
    }
}
