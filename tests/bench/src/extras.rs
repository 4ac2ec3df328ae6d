//! What `--with` turns on in a server or beside it, to measure its cost.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};

use kvorum_testkit::traces::Collector;

use crate::console;
use crate::control::Control;
use crate::load;

/// One call of a thousand: hundreds of traces each second, at full speed.
const SAMPLING_RATE_PER_MILLION: u32 = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    pub archive: bool,
    audit: bool,
    traces: bool,
    console: bool,
    scrub: bool,
    no_values_in_memory: bool,
}

impl Extras {
    pub fn parse(names: &str) -> Result<Self, String> {
        names.split(',').try_fold(Self::default(), |extras, name| match name {
            "archive" => Ok(Self { archive: true, ..extras }),
            "audit" => Ok(Self { audit: true, ..extras }),
            "traces" => Ok(Self { traces: true, ..extras }),
            "console" => Ok(Self { console: true, ..extras }),
            "scrub" => Ok(Self { scrub: true, ..extras }),
            "no-budget" => Ok(Self { no_values_in_memory: true, ..extras }),
            _ => Err(format!("--with: {name} is none of archive, audit, traces, console, scrub, no-budget")),
        })
    }

    /// The flags for a server in this folder. The collector of traces runs until `control` says stop.
    pub fn flags(self, folder: &Path, control: &Arc<Control>) -> Result<Vec<String>, String> {
        let mut flags = Vec::new();
        if self.archive {
            flags.push(archive_flag(folder));
        }
        if self.audit {
            flags.push(format!("--audit-log={}", folder.join("audit.log").display()));
        }
        if self.scrub {
            flags.push("--scrub-interval=1ms".to_owned());
        }
        if self.no_values_in_memory {
            flags.push("--value-budget-bytes=0".to_owned());
        }
        if self.traces {
            flags.push("--enable-distributed-tracing".to_owned());
            flags.push(format!("--distributed-tracing-address={}", start_collector(control)?));
            flags.push(format!("--distributed-tracing-sampling-rate={SAMPLING_RATE_PER_MILLION}"));
        }
        Ok(flags)
    }

    /// Uses the console of a server, if that is wanted, until `control` says stop. A failed call fails `control`.
    pub fn use_console(self, address: SocketAddr, control: &Arc<Control>) {
        if self.console {
            load::spawn_thread(control, move |_, _| console::keep_using(address));
        }
    }
}

/// Names an archive in this folder.
pub fn archive_flag(folder: &Path) -> String {
    format!("--archive={}", std::path::absolute(folder).expect("a folder has a name").join("archive").display())
}

/// Returns the address of a collector that drops what it receives.
fn start_collector(control: &Arc<Control>) -> Result<String, String> {
    let (sender, address) = mpsc::channel();
    load::spawn_thread(control, move |_, _| async move {
        let mut collector = Collector::start().await;
        sender.send(collector.address().to_owned()).map_err(|error| error.to_string())?;
        loop {
            collector.next().await;
        }
    });
    address.recv().map_err(|_| "the collector of traces did not start".to_owned())
}
