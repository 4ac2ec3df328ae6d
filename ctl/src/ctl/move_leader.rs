//! `move-leader`: makes another member the leader.

use kvorum_client::MemberId;
use kvorum_client::response::MoveLeaderResponse;
use prost::Message as _;

use super::endpoint::client_at;
use super::global::Settings;
use super::member::names;
use super::messages::with_header;
use super::output::{Answer, Style, Text};
use super::session;
use crate::command::{Action, Command, EXIT_BAD_ARGUMENTS, Failure, Parsed};

pub const COMMAND: Command = Command {
    name: "move-leader",
    operands: "<name or ID>",
    about: "Make another member the leader",
    long: "Make another member the leader. The leader must be among --endpoints.",
    examples: &[("Move the leader", "kvorumctl move-leader m2 --endpoints=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")],
    action: Action::Perform(run),
    ..Command::EMPTY
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let [target] = &parsed.operands[..] else {
        return Err(Failure::usage("move-leader command needs 1 argument"));
    };
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        for endpoint in &settings.endpoints {
            let client = client_at(&settings, endpoint).await?;
            let status = client.maintenance().status().await?;
            if status.header.unwrap_or_default().member_id != status.leader {
                continue;
            }
            let target = names::resolve(&client, target, ToString::to_string).await?;
            let answer = client.maintenance().move_leader(target).await?;
            return settings.printer.print(&Moved { from: MemberId(status.leader), to: target, answer });
        }
        let text = format!("no leader endpoint given at [{}]", settings.endpoints.join(" "));
        let hint = "the leader must be among --endpoints: `endpoint status --cluster` shows which member leads";
        Err(Failure::new(EXIT_BAD_ARGUMENTS, text).with_detail(hint))
    })
}

struct Moved {
    from: MemberId,
    to: MemberId,
    answer: MoveLeaderResponse,
}

impl Answer for Moved {
    fn simple(&self, _: Style, text: &mut Text) {
        text.line(format!("Leadership transferred from {} to {}", self.from, self.to));
    }

    fn json(&self, _: Style) -> Option<String> {
        Some(with_header(self.answer.header.as_ref()).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}
