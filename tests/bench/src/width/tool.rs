//! Takes the CPU time of the command-line tools, which must be in the folder of their server's program.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Child;

use aws_lc_rs::digest::{Context, SHA256};
use kvorum_testkit::{command, usage};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::session::{Run, Session, median, poll, text};
use super::table::{Bar, Cost, Feature, Sample, Side};

/// The file or directory that a tool may create. It is removed before each start.
pub const NEW: &str = "new";
/// The end of the output that is checked. It holds the last key and its value in every format.
const TAIL_BYTES: u64 = 16 << 10;
/// Large enough that system calls do not count, and small enough for the CPU's cache.
const READ_BYTES: usize = 128 << 10;

/// A command line, and how to tell that it has worked.
pub struct Tool<'a> {
    run: &'a Run,
    /// `ctl` or `utl`.
    suffix: &'static str,
    arguments: String,
    input: Vec<u8>,
    /// The end of the standard output must contain this text.
    prints: String,
    codes: &'static [i32],
}

/// `etcdctl` or `kvorumctl`, connected to the member of this session.
pub fn ctl<'a>(session: &Session<'a>, arguments: &str, prints: &str) -> Tool<'a> {
    let arguments = format!("--endpoints={} --command-timeout=60s {arguments}", session.address);
    Tool { suffix: "ctl", ..utl(session.run, &arguments, prints) }
}

/// `etcdutl` or `kvorumutl`.
pub fn utl<'a>(run: &'a Run, arguments: &str, prints: &str) -> Tool<'a> {
    Tool { run, suffix: "utl", arguments: arguments.to_owned(), input: vec![], prints: prints.to_owned(), codes: &[0] }
}

impl Tool<'_> {
    pub fn reading(self, input: &str) -> Self {
        Self { input: input.into(), ..self }
    }

    /// The exit codes that mean success. Without any, the tool is killed once it has printed its text.
    pub fn exiting_with(self, codes: &'static [i32]) -> Self {
        Self { codes, ..self }
    }

    pub fn measure(&self, feature: Feature) {
        self.run.record(self.named(feature), median(|| self.cost()));
    }

    /// For a command that cannot be repeated.
    pub fn measure_once(&self, feature: Feature) {
        self.run.record(self.named(feature), self.cost());
    }

    /// For a command that etcd lacks, and that reads the files below `path`.
    pub fn measure_beside_hashing(&self, feature: Feature, path: &Path) {
        let sample = Sample::new(self.named(feature.bar(Bar::Hashing)), median(|| self.cost()));
        self.run.samples.borrow_mut().push(Sample { hashing: Some(hashing_cost(path)), ..sample });
    }

    /// Runs the tool once.
    pub fn cost(&self) -> Cost {
        let mut child = self.spawn().map_err(|error| format!("{}: {error}", self.arguments))?;
        let cost = self.finish(&child);
        child.kill().and_then(|()| child.wait()).map_err(text)?;
        cost
    }

    fn named(&self, mut feature: Feature) -> Feature {
        feature.name = format!("kvorum{} {}", self.suffix, feature.name);
        feature
    }

    fn spawn(&self) -> io::Result<Child> {
        let Run { folder, program, side, .. } = self.run;
        match folder.join(NEW) {
            new if new.is_dir() => fs::remove_dir_all(new)?,
            new if new.exists() => fs::remove_file(new)?,
            _ => {}
        }
        fs::write(folder.join("input"), &self.input)?;

        let family = if *side == Side::Etcd { "etcd" } else { "kvorum" };
        let mut command = command::of(&program.path.with_file_name(format!("{family}{}", self.suffix)));
        command.args(self.arguments.split_whitespace()).current_dir(folder).env("TMPDIR", folder.path());
        command.stdin(File::open(folder.join("input"))?).stdout(File::create(folder.join("output"))?);
        command.stderr(File::create(folder.join("errors"))?).spawn()
    }

    /// Leaves the child unreaped, because its CPU clock can be read only until then.
    fn finish(&self, child: &Child) -> Cost {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_printed = || self.tail("output").is_ok_and(|tail| tail.contains(&self.prints));
        let status = poll(|| match waitid(WaitId::Pid(Pid::from_child(child)), options).map_err(text)? {
            None if !(self.codes.is_empty() && has_printed()) => Err("the tool does not finish".to_owned()),
            status => Ok(status),
        })?;

        let code = status.map(|status| status.exit_status().unwrap_or(-1));
        if let Some(code) = code.filter(|code| !self.codes.contains(code)) {
            let errors = self.tail("errors").map_err(text)?;
            return Err(format!("exit code {code}: {}", errors.lines().last().unwrap_or_default()));
        }
        if !has_printed() {
            return Err(format!("the output lacks {}", self.prints));
        }
        Ok(usage::cpu_time(child.id())?.as_secs_f64())
    }

    fn tail(&self, name: &str) -> io::Result<String> {
        let mut file = File::open(self.run.folder.join(name))?;
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
        let mut tail = Vec::new();
        file.read_to_end(&mut tail)?;
        Ok(String::from_utf8_lossy(&tail).into_owned())
    }
}

/// The CPU time of reading and hashing the files below `path`. The zeros at the end of a file do not count, since log
/// segments are preallocated.
fn hashing_cost(path: &Path) -> Cost {
    if path.is_dir() {
        return fs::read_dir(path).map_err(text)?.map(|entry| hashing_cost(&entry.map_err(text)?.path())).sum();
    }
    let length = fs::read(path).map_err(text)?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut buffer = vec![0; READ_BYTES];
    median(|| {
        let before = usage::own_cpu_time()?;
        let mut file = File::open(path).map_err(text)?.take(length as u64);
        let mut hash = Context::new(&SHA256);
        while let read @ 1.. = file.read(&mut buffer).map_err(text)? {
            hash.update(&buffer[..read]);
        }
        std::hint::black_box(hash.finish());
        Ok((usage::own_cpu_time()? - before).as_secs_f64())
    })
}
