//! `credentials`: gives an application its user, its prefix and its certificate, and takes certificates back.

use std::os::unix::fs::DirBuilderExt as _;

use kvorum_api::authpb::permission::Type;
use kvorum_api::ranges::prefix_end;
use kvorum_authority::folder::{self, Folder, FolderError};
use kvorum_authority::issuing::{AUTHORITY_VALIDITY, Subject, new_key};
use kvorum_authority::keyring::Keyring;
use kvorum_authority::records::{Credential, Record, Records};
use kvorum_authority::{Digest, check_name};
use kvorum_base::golang::{printable, quote};
use kvorum_client::{Client, Error, EtcdError, Permission};
use kvorum_net::certs_dir::{CertsDir, Holder};
use kvorum_net::identity;

use super::global::Settings;
use super::{records, session};
use crate::command::{Action, Command, EXIT_ERROR, EXIT_IO, Failure, Flag, Parsed};
use crate::print::print_bytes;

const PREFIX: Flag = Flag::text("prefix", "the keys that a new user may use; without it, NAME/");
const READ_ONLY: Flag = Flag::switch("read-only", "the user may only read these keys");
const NO_LOGIN: Flag =
    Flag::switch("no-login", "make no user, but a certificate for Prometheus, a browser or the JSON gateway");
const OUT: Flag = Flag::text("out", "the new folder for the files; without it, NAME");

const OWNER_ONLY: u32 = 0o700;

pub const COMMAND: Command = Command {
    name: "credentials",
    operands: "<subcommand>",
    about: "Give applications their user, prefix and certificate",
    action: Action::Group(&[
        Command {
            name: "add",
            operands: "<name>",
            about: "Make a user with a prefix, and write its credentials to a folder",
            long: "Make a user and a role with this name, and write ca.crt, user-NAME.crt, user-NAME.key and the file \
                `endpoints` to a\nfolder. etcd's clients load these files, and kvorumctl takes the folder as \
                --certs-dir. A user that exists\ngets a further certificate. Run this on a member's machine.",
            examples: &[
                ("An application that uses the keys below shop/", "kvorumctl credentials add shop"),
                ("An administrator at another machine", "kvorumctl credentials add root --out admin"),
            ],
            flags: &[PREFIX, READ_ONLY, NO_LOGIN, OUT],
            action: Action::Perform(add),
        },
        Command {
            name: "list",
            about: "Show the id, name, user and dates of each certificate",
            examples: &[("Show them", "kvorumctl credentials list")],
            action: Action::Perform(list),
            ..Command::EMPTY
        },
        Command {
            name: "revoke",
            operands: "<id or name>",
            about: "Revoke one certificate, or all with this name, and close their connections",
            examples: &[("Lock an application out", "kvorumctl credentials revoke shop")],
            action: Action::Perform(revoke),
            ..Command::EMPTY
        },
    ]),
    ..Command::EMPTY
};

fn add(parsed: &Parsed) -> Result<(), Failure> {
    let [name] = &parsed.operands[..] else { return Err(Failure::usage("credentials add needs one name")) };
    check_name(name).map_err(Failure::usage)?;
    if parsed.is_set(&NO_LOGIN) && (parsed.is_given(&PREFIX) || parsed.is_set(&READ_ONLY)) {
        return Err(Failure::usage("--no-login makes no user, so it goes with neither --prefix nor --read-only"));
    }
    if parsed.is_given(&PREFIX) && parsed.value(&PREFIX).is_empty() {
        return Err(Failure::usage("--prefix is empty").with_detail("To allow all keys, use `role grant-permission`."));
    }
    let out = CertsDir::new(if parsed.is_given(&OUT) { parsed.value(&OUT) } else { name });
    let holder = Holder::User(name.to_string());

    session::run(parsed, async |session| {
        let client = &session.client;
        let records = records::read(client).await?;
        let keyring = own_keyring(&session.settings, &records)?;
        create_folder(&out)?;
        let (subject, rights) = match parsed.is_set(&NO_LOGIN) {
            true => (Subject::Anonymous, "It logs in as no user.".to_owned()),
            false => (Subject::User { name: name.to_string() }, add_user(client, parsed, name, &records).await?),
        };

        // Only a recorded certificate can be revoked, so no other reaches a file.
        let key = new_key()?;
        let certificate = keyring.authority().issue(&holder, &subject, &key, AUTHORITY_VALIDITY)?;
        let der = identity::chain(certificate.as_bytes()).expect("the certificate was just made").remove(0);
        let id = Digest::of(&der);
        records::add(client, &Record::Certificate { name: name.to_string(), der }).await?;

        let members = client.cluster().members().await?.members;
        let endpoints: Vec<_> =
            members.into_iter().filter(|one| !one.is_learner).flat_map(|one| one.client_urls).collect();
        let endpoints = endpoints.join(",");
        let [authorities, certificate_file, key_file] = [out.authorities(), out.certificate(&holder), out.key(&holder)];
        folder::write(&authorities, keyring.trusted())?;
        folder::write(&certificate_file, certificate)?;
        folder::write(&key_file, key.serialize_pem())?;
        folder::write(&out.endpoints(), format!("{endpoints}\n"))?;

        let [authorities, certificate, key] = [&authorities, &certificate_file, &key_file].map(|path| path.display());
        let text = format!(
            "Credentials {id} added. {rights}\n  endpoints    {endpoints}\n  authority    {authorities}\n  \
             certificate  {certificate}\n  key          {key}\n"
        );
        print_bytes(text.as_bytes())
    })
}

/// The keyring of this machine's member, which must be that of the cluster.
fn own_keyring(settings: &Settings, records: &Records) -> Result<Keyring, Failure> {
    let authority = records::authority(records)?;
    let keyring = settings.certs_dir().map(|folder| Folder(folder).keyring()).transpose()?.flatten();
    keyring.filter(|keyring| keyring.fingerprint() == authority).ok_or_else(|| {
        Failure::new(EXIT_ERROR, "only a member has the key that signs certificates").with_detail(
            "Run this on a member's machine as root, or with --certs-dir and the folder `certs` of its data directory.",
        )
    })
}

/// An empty folder may be that of an attempt that has failed.
fn create_folder(out: &CertsDir) -> Result<(), Failure> {
    let path = out.path();
    if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::usage(format!("{} is not empty: name another folder with --out", path.display())));
    }
    let created = std::fs::DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(path);
    Ok(created.map_err(|error| FolderError::File { path: path.to_owned(), error })?)
}

/// Makes the user and its role as far as they are missing. Returns a sentence about what the user may do.
///
/// The rights of a user that has some never change, and a new user shares its rights with nobody.
async fn add_user(client: &Client, parsed: &Parsed, name: &str, records: &Records) -> Result<String, Failure> {
    let auth = client.auth();
    let roles = unless(EtcdError::UserNotFound, auth.user(name).await)?.map(|user| user.roles).unwrap_or_default();
    if !roles.is_empty() && !parsed.is_given(&PREFIX) && !parsed.is_set(&READ_ONLY) {
        return Ok(format!("The user {name} keeps its roles: {}.", printable(&roles.join(", "))));
    }

    let prefix = if parsed.is_given(&PREFIX) { parsed.value(&PREFIX).to_owned() } else { format!("{name}/") };
    let (permission, wanted, verb) = match parsed.is_set(&READ_ONLY) {
        true => (Permission::read(prefix.clone()), Type::Read, "read"),
        false => (Permission::read_write(prefix.clone()), Type::Readwrite, "read and write"),
    };
    let rights = format!("The user {name} may {verb} the keys that begin with {}.", quote(&prefix));

    let earlier = unless(EtcdError::RoleNotFound, auth.role(name).await)?.map(|role| role.perm);
    let end = prefix_end(prefix.as_bytes());
    let granted = earlier.as_deref().unwrap_or_default();
    let allows_more =
        granted.iter().any(|one| one.key != prefix.as_bytes() || one.range_end != end || one.perm_type() != wanted);
    if roles == [name] && !granted.is_empty() && !allows_more {
        return Ok(rights);
    }
    if !roles.is_empty() {
        return Err(Failure::new(EXIT_ERROR, format!("the user {name} has other rights")).with_detail(
            "Choose another name. Without --prefix and --read-only, this user gets a further certificate.",
        ));
    }
    if allows_more {
        let text = format!("the role {name} exists, and allows other keys or calls than these");
        return Err(Failure::new(EXIT_ERROR, text).with_detail("Choose another name."));
    }
    if earlier.is_some() {
        check_role_is_unused(client, name).await?;
    }
    if records.credentials().any(|one| !one.is_revoked && one.fields.common_name == name) {
        let text = format!("earlier credentials with the name {name} would get these rights too");
        let advice = format!("Choose another name, or run `kvorumctl credentials revoke {name}` first.");
        return Err(Failure::new(EXIT_ERROR, text).with_detail(advice));
    }

    unless(EtcdError::RoleAlreadyExist, auth.add_role(name).await)?;
    auth.grant_permission(name, permission.prefix()).await?;
    unless(EtcdError::UserAlreadyExist, auth.add_user_without_password(name).await)?;
    auth.grant_role(name, name).await?;
    Ok(rights)
}

async fn check_role_is_unused(client: &Client, role: &str) -> Result<(), Failure> {
    let auth = client.auth();
    for user in auth.users().await?.users {
        let found = unless(EtcdError::UserNotFound, auth.user(&user).await)?;
        if found.is_some_and(|found| found.roles.iter().any(|held| held == role)) {
            let text = format!("the user {} has the role {role}, and would get these rights too", printable(&user));
            return Err(Failure::new(EXIT_ERROR, text).with_detail("Choose another name."));
        }
    }
    Ok(())
}

/// `None` for the error `expected`.
fn unless<T>(expected: EtcdError, result: Result<T, Error>) -> Result<Option<T>, Error> {
    result.map(Some).or_else(|error| if error.is(expected) { Ok(None) } else { Err(error) })
}

fn list(parsed: &Parsed) -> Result<(), Failure> {
    session::run(parsed, async |session| {
        let records = records::read(&session.client).await?;
        print_bytes(records.credentials().map(|credential| describe(&credential)).collect::<String>().as_bytes())
    })
}

fn describe(credential: &Credential<'_>) -> String {
    let Credential { name, der, fields, is_revoked } = credential;
    let user = match &*fields.common_name {
        "" => "no user".to_owned(),
        user => format!("user {}", printable(user)),
    };
    let end =
        if *is_revoked { "revoked".to_owned() } else { format!("expires {}", records::time_text(fields.valid.1)) };
    let start = records::time_text(fields.valid.0);
    format!("{}, {}, {user}, valid from {start}, {end}\n", Digest::of(der), printable(name))
}

fn revoke(parsed: &Parsed) -> Result<(), Failure> {
    let [text] = &parsed.operands[..] else { return Err(Failure::usage("credentials revoke needs one id or name")) };
    session::run(parsed, async |session| {
        let records = records::read(&session.client).await?;
        let is_meant = |one: &Credential<'_>| one.name == &**text || Digest::of(one.der).to_string() == **text;
        let meant: Vec<_> = records.credentials().filter(is_meant).collect();
        if meant.is_empty() {
            let text = format!("no credentials have the id or name {}; see `credentials list`", quote(&**text));
            return Err(Failure::new(EXIT_ERROR, text));
        }
        for credential in meant {
            records::add(&session.client, &Record::Revoked(credential.fields.serial)).await?;
            print_bytes(format!("Credentials {} revoked\n", Digest::of(credential.der)).as_bytes())?;
        }
        Ok(())
    })
}

impl From<FolderError> for Failure {
    fn from(error: FolderError) -> Self {
        Self::new(EXIT_IO, error.to_string())
    }
}
