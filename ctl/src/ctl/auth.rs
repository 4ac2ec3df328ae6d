//! `auth`: turns authentication on and off. `user` and `role` also print their responses as [`Done`].

use kvorum_client::response::{AuthStatusResponse, ResponseHeader};
use kvorum_client::{Error, EtcdError};
use prost::Message as _;

use super::global::Credentials;
use super::messages::with_header;
use super::output::{Answer, Style, Text, print_bytes};
use super::session::{self, Session};
use crate::command::{Action, Command, Failure, Flag, Parsed};

const ROOT: &str = "root";

const ADD_ROOT: Flag =
    Flag::switch("add-root", "first add the user root, if missing, with the password of --user root");
const NO_PASSWORD: Flag = Flag::switch("no-password", "with --add-root: root can log in only by its certificate");

pub const COMMAND: Command = Command {
    name: "auth",
    operands: "<enable or disable>",
    about: "Turn authentication on or off",
    long: "Turn authentication on or off. Without it, every client may read and write everything. Add the user root \
        first: it\nmay do everything, and is the one who can turn authentication off again.",
    examples: &[
        ("First the user root, whose password is asked for", "kvorumctl user add root"),
        ("Then require every client to log in", "kvorumctl auth enable"),
        ("From then on", "kvorumctl --user root get /app/ --prefix"),
    ],
    action: Action::Group(&[
        Command {
            name: "enable",
            about: "Require every client to log in",
            flags: &[ADD_ROOT, NO_PASSWORD],
            action: Action::Perform(enable),
            ..Command::EMPTY
        },
        Command {
            name: "disable",
            about: "Let every client do everything",
            action: Action::Perform(disable),
            ..Command::EMPTY
        },
        Command {
            name: "status",
            about: "Show whether authentication is on",
            action: Action::Perform(status),
            ..Command::EMPTY
        },
    ]),
    ..Command::EMPTY
};

fn refuse_operands(parsed: &Parsed, name: &str) -> Result<(), Failure> {
    match parsed.operands.is_empty() {
        true => Ok(()),
        false => Err(Failure::usage(format!("auth {name} command does not accept any arguments"))),
    }
}

/// Requires the user `root`. If this user lacks the role `root`, creates the role and grants it first.
fn enable(parsed: &Parsed) -> Result<(), Failure> {
    refuse_operands(parsed, "enable")?;
    if parsed.is_set(&NO_PASSWORD) && !parsed.is_set(&ADD_ROOT) {
        eprintln!("Warning: ignored --no-password, which needs --add-root");
    }
    session::run(parsed, async |session| {
        if parsed.is_set(&ADD_ROOT) {
            add_root(&session, parsed).await?;
        }
        let auth = session.client.auth();
        loop {
            match auth.enable().await {
                Ok(_) => break,
                Err(error) if error.is(EtcdError::RootRoleNotExist) => {
                    auth.add_role(ROOT).await?;
                    auth.grant_role(ROOT, ROOT).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        print_bytes(b"Authentication Enabled\n")
    })
}

/// Each step may have been made before.
async fn add_root(session: &Session, parsed: &Parsed) -> Result<(), Failure> {
    let auth = session.client.auth();
    let added = match &session.settings.credentials {
        _ if parsed.is_set(&NO_PASSWORD) => auth.add_user_without_password(ROOT).await,
        Credentials::Password { user, password } if user == ROOT => auth.add_user(ROOT, password).await,
        _ => return Err(Failure::usage("--add-root needs --user root with the new password, or --no-password")),
    };
    let unless = |exists: EtcdError| move |error: Error| if error.is(exists) { Ok(()) } else { Err(error) };
    added.map(drop).or_else(unless(EtcdError::UserAlreadyExist))?;
    auth.add_role(ROOT).await.map(drop).or_else(unless(EtcdError::RoleAlreadyExist))?;
    auth.grant_role(ROOT, ROOT).await?;
    Ok(())
}

fn disable(parsed: &Parsed) -> Result<(), Failure> {
    refuse_operands(parsed, "disable")?;
    session::run(parsed, async |session| {
        session.client.auth().disable().await?;
        print_bytes(b"Authentication Disabled\n")
    })
}

fn status(parsed: &Parsed) -> Result<(), Failure> {
    refuse_operands(parsed, "status")?;
    session::run(parsed, async |session| {
        let answer = session.client.auth().status().await?;
        session.printer.print(&answer)
    })
}

impl Answer for AuthStatusResponse {
    fn simple(&self, _: Style, text: &mut Text) {
        text.line(format!("Authentication Status: {}", self.enabled));
        text.line(format!("AuthRevision: {}", self.auth_revision));
    }

    fn json(&self, _: Style) -> Option<String> {
        let object = with_header(self.header.as_ref()).truth("enabled", self.enabled);
        Some(object.number("authRevision", self.auth_revision).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The response to a change of users or roles, which has only a header.
pub struct Done {
    /// Printed in the simple format.
    pub text: String,
    pub header: Option<ResponseHeader>,
}

impl Answer for Done {
    fn simple(&self, _: Style, text: &mut Text) {
        text.line(&self.text);
    }

    fn fields(&self, style: Style) -> Option<Text> {
        let mut text = Text::default();
        text.header_fields(self.header.as_ref(), style);
        Some(text)
    }

    fn json(&self, _: Style) -> Option<String> {
        Some(with_header(self.header.as_ref()).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // All these responses have the same protobuf fields.
        Some(kvorum_client::response::AuthEnableResponse { header: self.header }.encode_to_vec())
    }
}
