//! The name and the address of a new member: from the flags, or else those of the machine's former member, or else the
//! machine's own.

use anyhow::{Context as _, ensure};
use kvorum_authority::check_name;
use kvorum_base::flags::Parsed;
use kvorum_config::SavedFiles;

use super::address::Address;
use super::settings::{self, value_in};
use super::{ADDRESS, NAME};

pub struct Identity {
    pub name: String,
    pub address: Address,
}

impl Identity {
    /// `find_address` is called if neither a flag nor the settings have one.
    pub fn choose(
        parsed: &Parsed,
        files: &SavedFiles,
        find_address: impl FnOnce() -> anyhow::Result<Address>,
    ) -> anyhow::Result<Self> {
        let settings = settings::read(files)?.unwrap_or_default();
        ensure!(
            value_in(&settings, "wal-dir").is_none(),
            "{} has a wal-dir, whose log belongs to the former member. Stop that member, and remove the line",
            files.settings.display()
        );

        let given = |flag| parsed.is_given(flag).then(|| parsed.value(flag));
        let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = given(&NAME).or(value_in(&settings, "name")).map_or_else(host_name, str::to_owned);
        check_name(&name).map_err(anyhow::Error::msg).context("give the member another --name")?;
        let address = given(&ADDRESS).or(saved_address(&settings)).map_or_else(find_address, Address::parse)?;
        Ok(Self { name, address })
    }

    /// Fails if a flag asks for another name or address than the member has, which continues with its data.
    pub fn check_unchanged(parsed: &Parsed, files: &SavedFiles) -> anyhow::Result<()> {
        let settings = settings::read(files)?.unwrap_or_default();
        let has_name = !parsed.is_given(&NAME) || value_in(&settings, "name") == Some(parsed.value(&NAME));
        let has_address = !parsed.is_given(&ADDRESS)
            || saved_address(&settings) == Some(&Address::parse(parsed.value(&ADDRESS))?.client_url());
        ensure!(
            has_name && has_address,
            "this machine's member has another --name or --address. To change them, run `kvorum join` with a new \
             token, --reset, and --replace for the member as it was"
        );
        Ok(())
    }
}

fn saved_address(settings: &str) -> Option<&str> {
    value_in(settings, "advertise-client-urls")?.split(',').next()
}
