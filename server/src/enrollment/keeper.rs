//! A member's keyring and the other files in its folder of certificates.

use std::cell::{OnceCell, RefCell};
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_authority::folder::{self, Folder, FolderError, MemberCertificate};
use kvorum_authority::issuing::Subject;
use kvorum_authority::keyring::Keyring;
use kvorum_authority::records::Records;
use kvorum_base::repeats::RepeatLimit;
use kvorum_base::urls::Url;
use kvorum_cluster::joining::initial_cluster;
use kvorum_cluster::start_mark::has_published;
use kvorum_config::Config;
use kvorum_net::certs_dir::CertsDir;
use kvorum_net::tls::TlsOptions;
use kvorum_store::Membership;

use super::member::Member;

/// How often a certificate is looked at within its lifetime, which leaves five chances to renew it.
const CHECKS_PER_LIFETIME: u32 = 10;

/// The wall clock may jump, so a certificate is looked at this often however long it lasts.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A member's folder, and the certificate that it wants there.
#[derive(Clone)]
pub struct OwnFiles {
    pub folder: Folder,
    certificate: MemberCertificate,
}

impl OwnFiles {
    pub fn of(config: &Config) -> Option<Self> {
        let listen = &config.listen;
        let hosts = listen.advertise_client_urls.iter().chain(&listen.initial_advertise_peer_urls).map(Url::host);
        let (name, subject) = (config.name.clone(), Subject::member_at(hosts));
        let certificate = MemberCertificate { name, subject, lifetime: listen.certificate_lifetime };
        Some(Self { folder: Folder(CertsDir::new(listen.certs_dir.as_ref()?)), certificate })
    }
}

pub struct Keeper {
    pub files: OwnFiles,
    /// As on the disk.
    keyring: RefCell<Keyring>,
    pub peer_tls: TlsOptions,
    pub member: OnceCell<Member>,
    /// Held while the member decides about its keyring, shows it to another member, or changes the membership.
    pub turn: tokio::sync::Mutex<()>,
    pub rejection_lines: RepeatLimit,
    failure_lines: RepeatLimit,
}

impl Keeper {
    pub fn new(files: OwnFiles, keyring: Keyring, peer_tls: TlsOptions) -> Self {
        Self {
            files,
            keyring: keyring.into(),
            peer_tls,
            member: OnceCell::new(),
            turn: tokio::sync::Mutex::default(),
            rejection_lines: RepeatLimit::per_minute(6),
            failure_lines: RepeatLimit::per_minute(1),
        }
    }

    pub fn keyring(&self) -> Keyring {
        self.keyring.borrow().clone()
    }

    /// Replaces the keyring. Others learn of it only when the member's certificates follow it, so that none of them
    /// stops trusting a certificate that is still in use.
    pub fn keep(&self, keyring: Keyring, records: &Records) -> Result<(), FolderError> {
        let OwnFiles { folder, certificate } = &self.files;
        folder.write_keyring(&keyring)?;
        folder.write_trust(&keyring, records)?;
        folder.renew(&keyring, certificate)?;
        self.keyring.replace(keyring);
        Ok(())
    }

    /// Renews the certificates that are due. After a failure, the member goes on with those that it has.
    pub fn renew(&self) {
        match self.files.folder.renew(&self.keyring(), &self.files.certificate) {
            Ok(true) => tracing::info!("renewed this member's certificate"),
            Ok(false) => {}
            Err(error) => self.failure_lines.report(|repeated| {
                tracing::warn!(%error, repeated, "cannot renew this member's certificate; check disk and clock");
            }),
        }
    }

    pub async fn keep_renewing(&self) {
        loop {
            tokio::time::sleep((self.files.certificate.lifetime / CHECKS_PER_LIFETIME).min(CHECK_INTERVAL_MAX)).await;
            self.renew();
        }
    }

    /// Writes the files that tell tools, and the next start, where the members are.
    pub fn write_members(&self, own_id: MemberId, membership: &Membership) -> Result<(), FolderError> {
        let Some(own_url) = membership.members.get(&own_id).and_then(|own| own.peer_urls.first()) else {
            return Ok(());
        };
        let members = initial_cluster(membership.members.values(), &self.files.certificate.name, own_url);
        let certs = &self.files.folder.0;
        folder::write(&certs.initial_cluster(), members + "\n")?;

        let voters = membership.voters().filter(|voter| has_published(voter));
        let endpoints: Vec<&str> = voters.flat_map(|voter| &voter.client_urls).map(String::as_str).collect();
        folder::write(&certs.endpoints(), endpoints.join(",") + "\n")
    }
}
