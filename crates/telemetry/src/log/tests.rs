use super::*;
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

/// 2026-11-22T07:35:52.299812Z, a time from a log of etcd.
fn fixed_clock() -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(1_795_332_952_299_812)
}

#[derive(Clone, Default)]
struct Captured(Arc<Mutex<Vec<u8>>>);

impl Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic while locked").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn logged(level: Level, format: LogFormat, write_events: impl FnOnce()) -> String {
    let captured = Captured::default();
    let logger = Logger::to_writer(level, format, Box::new(captured.clone()), fixed_clock);
    let output = Arc::clone(&logger.stderr);
    tracing::subscriber::with_default(logger.into_subscriber(), write_events);
    output.flush(Instant::now() + kvorum_testkit::wait::LONG);
    let bytes = captured.0.lock().expect("no panic while locked").clone();
    String::from_utf8(bytes).expect("log lines are UTF-8")
}

fn written(format: LogFormat, level: Level, message: &str, fields: &[(&str, Value)]) -> String {
    let captured = Captured::default();
    let logger = Logger::to_writer(Level::Debug, format, Box::new(captured.clone()), fixed_clock);
    logger.write(level, "server/src/main.rs", 41, message, fields);
    drop(logger);
    let bytes = captured.0.lock().expect("no panic while locked").clone();
    String::from_utf8(bytes).expect("log lines are UTF-8")
}

#[test]
fn json_lines_have_the_shape_of_zap() {
    assert_eq!(
        written(LogFormat::Json, Level::Info, "ready to serve client requests", &[]),
        "{\"level\":\"info\",\"ts\":\"2026-11-22T07:35:52.299812Z\",\"caller\":\"server/main.rs:41\",\
         \"msg\":\"ready to serve client requests\"}\n"
    );
    let fields = [
        ("address", Value::text("127.0.0.1:2379")),
        ("max", Value::Unsigned(5)),
        ("took", Value::Duration(Duration::from_micros(1340))),
        ("ok", Value::Bool(true)),
        ("urls", Value::list(&["http://a:1", "http://b:2"])),
        ("ratio", Value::Float(0.5)),
    ];
    assert_eq!(
        written(LogFormat::Json, Level::Fatal, "x", &fields),
        "{\"level\":\"fatal\",\"ts\":\"2026-11-22T07:35:52.299812Z\",\"caller\":\"server/main.rs:41\",\"msg\":\"x\",\
         \"address\":\"127.0.0.1:2379\",\"max\":5,\"took\":\"1.34ms\",\"ok\":true,\
         \"urls\":[\"http://a:1\",\"http://b:2\"],\"ratio\":0.5}\n"
    );
}

#[test]
fn console_lines_have_the_shape_of_zap() {
    let fields = [("args", Value::list(&["a", "b"])), ("n", Value::Signed(-1))];
    assert_eq!(
        written(LogFormat::Console, Level::Info, "Running: ", &fields),
        "2026-11-22T07:35:52.299812Z\tinfo\tserver/main.rs:41\tRunning: \t{\"args\": [\"a\", \"b\"], \"n\": -1}\n"
    );
    assert_eq!(
        written(LogFormat::Console, Level::Warn, "two\nlines", &[]),
        "2026-11-22T07:35:52.299812Z\twarn\tserver/main.rs:41\ttwo\\nlines\n"
    );
}

/// Text from a client must never break out of its field: the line stays one JSON object on one line.
#[test]
fn hostile_text_cannot_leave_its_field() {
    let hostile = "\"},\n{\"level\":\"fatal\u{0}\u{1f}\\\u{7f}ü\u{2028}";
    let line = written(LogFormat::Json, Level::Info, hostile, &[(hostile, Value::text(hostile))]);
    assert_eq!(line.matches('\n').count(), 1);
    let parsed: serde_json::Value = serde_json::from_str(&line).expect("valid JSON");
    assert_eq!(parsed["msg"], hostile);
    assert_eq!(parsed[hostile], hostile);
}

#[test]
fn tracing_events_become_lines() {
    let line = logged(Level::Info, LogFormat::Json, || {
        let error = io::Error::other("disk full");
        tracing::warn!(
            member_id = 7u64,
            "dashed-name" = "x",
            shown = %"displayed",
            error = &error as &dyn std::error::Error,
            signed = -1,
            "saved {}",
            3
        );
    });
    let parsed: serde_json::Value = serde_json::from_str(&line).expect("valid JSON");
    assert_eq!(parsed["level"], "warn");
    assert_eq!(parsed["msg"], "saved 3");
    assert_eq!(parsed["member-id"], 7);
    assert_eq!(parsed["dashed-name"], "x");
    assert_eq!(parsed["shown"], "displayed");
    assert_eq!(parsed["error"], "disk full");
    assert_eq!(parsed["signed"], -1);
    assert!(parsed["caller"].as_str().expect("text").starts_with("log/tests.rs:"), "{line}");
}

#[test]
fn levels_and_libraries_are_filtered() {
    let write_events = || {
        tracing::trace!("never logged");
        tracing::debug!("d");
        tracing::info!("i");
        tracing::error!("e");
        tracing::info!(target: "h2::proto", "frame");
        tracing::warn!(target: "h2::proto", "odd");
    };
    let messages = |text: String| -> Vec<String> {
        text.lines()
            .map(|line| {
                let parsed: serde_json::Value = serde_json::from_str(line).expect("valid JSON");
                parsed["msg"].as_str().expect("text").to_owned()
            })
            .collect()
    };
    assert_eq!(messages(logged(Level::Debug, LogFormat::Json, write_events)), ["d", "i", "e", "odd"]);
    assert_eq!(messages(logged(Level::Info, LogFormat::Json, write_events)), ["i", "e", "odd"]);
    assert_eq!(messages(logged(Level::Error, LogFormat::Json, write_events)), ["e"]);
    assert!(logged(Level::Fatal, LogFormat::Json, write_events).is_empty());
}

#[test]
fn callers_are_short() {
    for (file, caller) in [
        ("server/src/main.rs", "server/main.rs:9"),
        ("server/src/config/env.rs", "config/env.rs:9"),
        ("main.rs", "main.rs:9"),
        ("/home/x/.cargo/registry/src/index/h2-0.4.1/src/lib.rs", "h2-0.4.1/lib.rs:9"),
    ] {
        assert_eq!(line::short_caller(file, 9), caller);
    }
}

#[test]
fn files_are_appended_to_and_missing_folders_are_reported() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("log");
    let config = LogConfig { outputs: vec![LogOutput::File(path.clone())], ..LogConfig::default() };
    for _ in 0..2 {
        Logger::open(&config).expect("the file can be created").write::<&str>(Level::Info, "a/b.rs", 1, "m", &[]);
    }
    assert_eq!(std::fs::read_to_string(&path).expect("the file exists").lines().count(), 2);
    let missing = folder.path().join("none/log");
    let config = LogConfig { outputs: vec![LogOutput::File(missing.clone())], ..LogConfig::default() };
    let path = missing.display();
    let expected = format!("open sink \"{path}\": open {path}: no such file or directory");
    assert_eq!(Logger::open(&config).err(), Some(expected));
}

#[test]
fn changes_of_state_are_always_logged() {
    let warn = |_| tracing::warn!(repeated = kvorum_base::repeats::NEVER_OMITTED, "no leader");
    let log = logged(Level::Warn, LogFormat::Json, || (0..20).for_each(warn));
    assert!(log.lines().count() == 20 && !log.contains("repeated"), "{log}");
}

#[test]
fn repeated_warnings_are_omitted_and_counted() {
    let warn = |member: u64| tracing::warn!(member, "inactive");
    let log = logged(Level::Info, LogFormat::Json, || {
        (0..100).for_each(|_| warn(0));
        tracing::info!("active");
        (0..100).for_each(warn);
        tracing::error!("another problem");
    });
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines.len(), 12, "{log}");
    assert!(lines[2].ends_with(r#""member":0,"repeated":99}"#) && lines[11].contains("another problem"), "{log}");
}

/// The logger and the hook are global, so the test runs itself as a process.
#[test]
fn a_panic_is_reported_after_the_last_line_and_does_not_wait_for_a_blocked_reader() {
    const LINES: &str = "KVORUM_TEST_LINES_BEFORE_PANIC";
    if let Ok(lines) = std::env::var(LINES) {
        init(&LogConfig::default()).expect("standard error is open");
        report_panics();
        (0..lines.parse().expect("a number")).for_each(|_: u32| emit(Level::Info, "last words", &[]));
        std::panic::catch_unwind(|| panic!("on purpose")).expect_err("a panic");
        std::process::exit(7);
    }
    let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
    command.arg("a_panic_is_reported_after_the_last_line").env("RUST_BACKTRACE", "0");
    let errors = String::from_utf8(command.env(LINES, "1").output().expect("it runs").stderr).expect("text");
    assert!(errors.split_once("last words").is_some_and(|(_, rest)| rest.contains("on purpose")), "{errors}");
    let (_unread, pipe) = io::pipe().expect("a pipe");
    assert_eq!(command.env(LINES, "10000").stderr(pipe).output().expect("it runs").status.code(), Some(7));
}

#[test]
fn messages_and_lists_are_escaped_too() {
    for format in [LogFormat::Json, LogFormat::Console] {
        let hostile = "\t\x1b\u{9b}\u{202e}";
        let line = written(format, Level::Info, hostile, &[(hostile, Value::list(&[hostile]))]);
        assert_eq!(line.matches(r"\t\u001b\u009b\u202e").count(), 3, "{line:?}");
    }
}

#[test]
fn a_place_has_ten_different_warnings_a_minute() {
    let mut filter = kvorum_base::repeats::RepeatFilter::default();
    let now = std::time::Instant::now();
    assert_eq!((0..11).position(|hash| filter.admit(("a.rs", 1), hash, now).is_none()), Some(10));
}
