mod reference;

use kvorum_base::flags::parse as parse_words;

use super::read::find_command;
use super::*;

const LEVEL: Flag = Flag { name: "level", short: Some('l'), value: Some("int"), default: "3", about: "how much" };
const FORCE: Flag = Flag { name: "force", short: None, value: None, default: "", about: "whatever happens" };

static PROGRAM: Program = Program {
    root: Command {
        name: "tool",
        about: "A tool",
        flags: &[LEVEL],
        action: Action::Group(&[
            Command {
                name: "do",
                operands: "<what>",
                about: "Does it",
                examples: &[("Once", "tool do x"), ("With force", "tool do x --force")],
                flags: &[FORCE],
                action: Action::Run(|parsed| {
                    Ok(format!(
                        "{} {:?} {:?}",
                        parsed.value(&LEVEL),
                        parsed.value(&FORCE),
                        parsed.operands.iter().map(|word| &**word).collect::<Vec<_>>()
                    ))
                }),
                ..Command::EMPTY
            },
            Command {
                name: "double",
                about: "Does it twice",
                action: Action::Run(|_| Ok("twice".to_owned())),
                ..Command::EMPTY
            },
            Command { name: "doubt", action: Action::Run(|_| Ok("perhaps".to_owned())), ..Command::EMPTY },
        ]),
        ..Command::EMPTY
    },
    groups: &[],
    common_flags: &[],
    footer: "",
    own_commands: &["doubt"],
    later_commands: &[],
    own_flags: &[],
    explain: |_, failure| failure,
};

fn execute_line(line: &str) -> Result<String, Failure> {
    let arguments: Vec<Word> = line.split_whitespace().map(Word::from).collect();
    execute(&PROGRAM, &arguments)
}

#[test]
fn flags_are_parsed_in_all_forms() {
    for line in
        ["do -l 5 x", "-l 5 do x", "do --level 0x5 x", "do -l5 x", "do -l=5 x", "--level 5 do x", "do x --level=5"]
    {
        assert_eq!(execute_line(line), Ok("5 \"\" [\"x\"]".to_owned()), "{line}");
    }
    assert_eq!(execute_line("do --force -- -x --level=5"), Ok("3 \"true\" [\"-x\", \"--level=5\"]".to_owned()));
    assert_eq!(execute_line("dou"), Ok("twice".to_owned()));
    assert_eq!(execute_line("doubt"), Ok("perhaps".to_owned()));
    assert_eq!(execute_line("do -"), Ok("3 \"\" [\"-\"]".to_owned()));
}

#[test]
fn errors_name_the_invalid_argument() {
    let message = |line| execute_line(line).map_err(|failure| failure.message.lines().next().map(str::to_owned));
    let unknown = execute_line("doo").expect_err("there is no command doo");
    let text = "unknown command \"doo\" for \"tool\"\n\nDid you mean this?\n\tdo\n\nRun 'tool --help' for usage.";
    assert_eq!((unknown.exit_code, unknown.message.as_str()), (EXIT_ERROR, text));
    assert_eq!(message("be"), Err(Some("unknown command \"be\" for \"tool\"".to_owned())));
    assert_eq!(message("do --no"), Err(Some("unknown flag: --no".to_owned())));
    assert_eq!(message("--force do"), Err(Some("unknown flag: --force".to_owned())));
    assert_eq!(message("do -x"), Err(Some("unknown shorthand flag: 'x' in -x".to_owned())));
    let invalid = "invalid argument \"x\" for \"-l, --level\" flag: strconv.ParseInt: parsing \"x\": invalid syntax";
    assert_eq!(message("do -l x"), Err(Some(invalid.to_owned())));
    assert_eq!(message("do --level"), Err(Some("flag needs an argument: --level".to_owned())));
}

#[test]
fn help_is_generated_from_the_command_tree() {
    let help = "Does it

Usage:
  tool do <what> [flags]

Examples:
  Once:        tool do x
  With force:  tool do x --force

Flags:
      --force   whatever happens
  -h, --help    show this help

Global Flags:
  -l, --level int   how much (default 3)
";
    assert_eq!(execute_line("do x --help"), Ok(help.to_owned()));
    assert_eq!(execute_line("help do"), Ok(help.to_owned()));
    let text = execute_line("").expect("a tool without arguments prints its help");
    assert!(text.contains("Available Commands:\n  do          Does it\n"), "{text}");
}

/// The path from the root to each command of a tool.
fn command_paths(program: &'static Program) -> Vec<Vec<&'static Command>> {
    let mut paths = vec![vec![&program.root]];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        if let Action::Group(commands) = path[path.len() - 1].action {
            paths.extend(commands.iter().map(|command| [&path[..], &[command]].concat()));
        }
        next += 1;
    }
    paths
}

const TOOLS: [&Program; 2] = [&crate::ctl::PROGRAM, &crate::utl::PROGRAM];

#[test]
fn every_command_and_flag_is_described_in_one_line() {
    for path in TOOLS.into_iter().flat_map(command_paths) {
        let command = path[path.len() - 1];
        let flags = command.flags.iter().map(|flag| (flag.name, flag.about));
        let commands = (path.len() > 1).then_some((command.name, command.about));
        for (name, about) in flags.chain(commands) {
            let is_one_line = !about.is_empty() && about.len() <= 90 && !about.contains('\n') && !about.ends_with('.');
            assert!(is_one_line, "{} {name}: {about:?}", command.name);
        }
        let too_long = command.long.lines().find(|line| line.len() > 120);
        assert_eq!(too_long, None, "{}", command.name);
    }
}

/// None of these lines gets as far as a file or a socket.
#[test]
fn commands_that_etcd_lacks_refuse_a_further_argument() {
    for (line, reason) in [
        ("kvorumctl console 8080", "unexpected argument"),
        ("kvorumctl why m1", "Name the cluster with --endpoints"),
        ("kvorumctl why '' m1", "unexpected argument \"m1\""),
        ("kvorumctl top --once true", "unexpected argument \"true\""),
        ("kvorumutl export --data-dir a --to b c", "unexpected argument \"c\""),
        ("kvorumctl member replace m1 m2", "takes one member"),
        ("kvorumutl verify --data-dir a b", "unexpected argument \"b\""),
        ("kvorumutl archive prune --before -7d 2", "unexpected argument \"2\""),
    ] {
        let (program, words) = words_for_tool(line).expect("the line calls a tool");
        let failure = execute(program, &words).expect_err(line);
        assert!(format!("{} {}", failure.message, failure.detail).contains(reason), "{line}: {failure:?}");
        assert_eq!(failure.exit_code, EXIT_BAD_ARGUMENTS, "{line}");
    }
}

#[test]
fn every_command_is_in_one_group_of_the_help() {
    for program in TOOLS.into_iter().filter(|program| !program.groups.is_empty()) {
        let mut grouped: Vec<&str> = program.groups.iter().flat_map(|(_, names)| *names).copied().collect();
        let Action::Group(commands) = program.root.action else { panic!("a tool must have commands") };
        let mut names: Vec<&str> = commands.iter().map(|command| command.name).collect();
        grouped.sort_unstable();
        names.sort_unstable();
        assert_eq!(grouped, names);
    }
}

/// The arguments that a shell would pass to one of our tools, if the line calls one.
fn words_for_tool(line: &str) -> Option<(&'static Program, Vec<Word>)> {
    let line = line.replace("\\\n", " ");
    let (program, call) = line.split(" | ").find_map(|part| {
        let tool = TOOLS.into_iter().find(|program| part.split(' ').next() == Some(program.root.name))?;
        Some((tool, part.split(" < ").next()?))
    })?;
    let mut words = Vec::new();
    // The parts are alternately outside and inside single quotes.
    for (index, part) in call.split('\'').enumerate() {
        match index % 2 {
            0 => words.extend(part.split_whitespace().map(Word::from)),
            _ => words.push(Word::from(part)),
        }
    }
    words.remove(0);
    Some((program, words))
}

#[test]
fn examples_use_existing_commands_and_flags() {
    let mut count = 0;
    for path in TOOLS.into_iter().flat_map(command_paths) {
        for (_, line) in path[path.len() - 1].examples {
            let Some((program, words)) = words_for_tool(line) else {
                assert!(line.starts_with("source <(") || line.starts_with("kvorum --"), "{line}");
                continue;
            };
            let (found, rest) =
                find_command(program, &words).unwrap_or_else(|failure| panic!("{line}: {}", failure.message));
            let flags: Vec<&Flag> = found.iter().flat_map(|command| command.flags).collect();
            assert!(!matches!(found[found.len() - 1].action, Action::Group(_)), "{line}");
            assert_eq!(parse_words(&flags, &rest).err(), None, "{line}");
            count += 1;
        }
    }
    assert!(count > 40, "{count}");
}
