//! The text of `member.yml`. It is handled by lines, so that an operator's settings and comments stay as they are.

use kvorum_authority::folder;
use kvorum_base::secret_files::without_mark;
use kvorum_config::SavedFiles;

use super::address::Address;

const HEADING: &str = "# The settings of this member. Flags and variables override them; `kvorum --help` lists all.\n";

/// The settings of a new member besides its name and address. An operator's changes of these outlast a `--reset`.
const COMMON_SETTINGS: &str = "
require-auth: true
auto-repair: true
auto-reclaim: true
# Several machines may join at once.
max-learners: 4
peer-transport-security:
  # Only members have a member's certificate, and a machine may connect from any of its addresses.
  skip-client-san-verification: true
";

/// The text of the settings file, if there is one.
pub fn read(files: &SavedFiles) -> anyhow::Result<Option<String>> {
    let text = |bytes: Vec<u8>| without_mark(&String::from_utf8_lossy(&bytes)).to_owned();
    Ok(folder::read(&files.settings)?.map(text))
}

/// The value in the line of a setting, if it is not empty.
pub fn value_in<'a>(settings: &'a str, key: &str) -> Option<&'a str> {
    let value = settings.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    Some(value.split(" #").next()?.trim().trim_matches(['"', '\''])).filter(|value| !value.is_empty())
}

/// The text of the settings file. Of an `earlier` one, it keeps all but the member's name, address and cluster.
pub fn text(name: &str, address: &Address, cluster_token: Option<&str>, earlier: Option<&str>) -> String {
    let [clients, peers] = address.sockets().map(|socket| format!("https://{socket}"));
    let own = [
        ("name", Some(name)),
        ("advertise-client-urls", Some(&address.client_url())),
        ("initial-advertise-peer-urls", Some(&address.peer_url())),
        ("listen-client-urls", Some(&clients)),
        ("listen-peer-urls", Some(&peers)),
        ("initial-cluster-token", cluster_token),
        ("initial-cluster", None),
        ("initial-cluster-state", None),
        ("force-new-cluster", None),
    ]
    .map(|(key, value)| (key, value.map(|value| format!("{key}: \"{value}\"\n"))));

    let is_own = |line: &&str| own.iter().any(|(key, _)| line.split(':').next() == Some(key)) || *line == HEADING;
    let rest = earlier.unwrap_or(COMMON_SETTINGS).split_inclusive('\n').filter(|line| !is_own(line));
    [HEADING].into_iter().chain(own.iter().filter_map(|(_, line)| line.as_deref())).chain(rest).collect()
}
