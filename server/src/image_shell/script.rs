//! Reads the part of a shell's language that probes use: simple commands with quotes and variables, joined by `&&`,
//! `||`, `;` or line breaks, whose output may go to `/dev/null`.

/// When a step runs, by the status of the last step that has run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Always,
    AfterSuccess,
    AfterFailure,
}

#[derive(Clone, Copy, Debug)]
pub enum Output {
    Standard,
    Errors,
    Nowhere,
}

#[derive(Debug)]
pub struct Step {
    pub condition: Condition,
    /// The variables that the script has exported so far, and those of this command.
    pub variables: Vec<(String, String)>,
    pub words: Vec<String>,
    pub output: Output,
    pub errors: Output,
}

const SEPARATORS: [(&str, Condition); 4] = [
    ("&&", Condition::AfterSuccess),
    ("||", Condition::AfterFailure),
    (";", Condition::Always),
    ("\n", Condition::Always),
];

/// Keywords and builtins of `sh` that the container image's minimal shell does not implement, and so rejects.
const UNSUPPORTED_COMMANDS: &[&str] =
    &["!", ".", "[", "[[", "case", "cd", "eval", "for", "if", "source", "test", "trap", "unset", "until", "while", "{"];

/// `None` if the text needs a real shell. `environment` gives the value of a variable.
pub fn parse(text: &str, environment: impl Fn(&str) -> String) -> Option<Vec<Step>> {
    let mut reader = Reader { rest: text, environment, exported: Vec::new() };
    let mut steps = Vec::new();
    let mut condition = Condition::Always;
    loop {
        while reader.skip_blanks().take("\n") {}
        if reader.rest.is_empty() {
            return (condition == Condition::Always).then_some(steps);
        }

        steps.push(reader.step(condition)?);
        condition = match SEPARATORS.into_iter().find(|(separator, _)| reader.take(separator)) {
            Some((_, condition)) => condition,
            None if reader.rest.is_empty() => Condition::Always,
            None => return None,
        };
    }
}

struct Reader<'a, Environment> {
    rest: &'a str,
    environment: Environment,
    exported: Vec<(String, String)>,
}

impl<Environment: Fn(&str) -> String> Reader<'_, Environment> {
    fn step(&mut self, condition: Condition) -> Option<Step> {
        let variables = self.exported.clone();
        let mut step =
            Step { condition, variables, words: Vec::new(), output: Output::Standard, errors: Output::Errors };
        while !self.skip_blanks().rest.is_empty() && !self.rest.starts_with(['&', '|', ';', '\n']) {
            if self.take("2>") {
                step.errors = self.target(&step)?;
            } else if self.take("1>") || self.take(">") {
                step.output = self.target(&step)?;
            } else if step.words.is_empty() && is_assignment(self.rest) {
                step.variables.push(assignment(&self.word()??)?);
            } else {
                step.words.extend(self.word()?);
            }
        }

        match step.words.split_first()? {
            // Later words are expanded while the script is read, so an export must not depend on a status.
            (first, assignments) if first == "export" && condition == Condition::Always => {
                let assignments = assignments.iter().map(|word| assignment(word)).collect::<Option<Vec<_>>>()?;
                self.exported.extend(assignments);
                step.words = vec!["true".to_owned()];
            }
            (first, _) if first == "export" || UNSUPPORTED_COMMANDS.contains(&first.as_str()) => return None,
            (first, options) if first == "set" && options != ["-e"] => return None,
            // This would redirect the output of all later commands.
            (first, []) if first == "exec" => return None,
            _ => {}
        }
        Some(step)
    }

    /// What follows `>`.
    fn target(&mut self, step: &Step) -> Option<Output> {
        if self.take("&1") {
            Some(step.output)
        } else if self.take("&2") {
            Some(step.errors)
        } else {
            (self.skip_blanks().word()?? == "/dev/null").then_some(Output::Nowhere)
        }
    }

    /// The inner `None` stands for an empty variable without quotes, which is no word.
    #[allow(clippy::option_option)]
    fn word(&mut self) -> Option<Option<String>> {
        let mut word: Option<String> = None;
        let mut quote = None;
        while let Some(letter) = self.rest.chars().next() {
            if quote.is_none() && " \t\n&|;>".contains(letter) {
                break;
            }
            self.rest = &self.rest[letter.len_utf8()..];
            match (quote, letter) {
                (Some(open), _) if open == letter => quote = None,
                (None, '"' | '\'') => {
                    quote = Some(letter);
                    word.get_or_insert_default();
                }
                (None | Some('"'), '\\') => {
                    let escaped = self.rest.chars().next()?;
                    self.rest = &self.rest[escaped.len_utf8()..];
                    if quote.is_some() && !"$`\"\\\n".contains(escaped) {
                        word.get_or_insert_default().push('\\');
                    }
                    if escaped != '\n' {
                        word.get_or_insert_default().push(escaped);
                    }
                }
                (None | Some('"'), '$') => {
                    let value = self.variable()?;
                    if quote.is_none() && value.contains(char::is_whitespace) {
                        return None;
                    }
                    value.chars().for_each(|letter| word.get_or_insert_default().push(letter));
                }
                (None | Some('"'), '`') | (None, '<' | '(' | ')') => return None,
                (None, '~') if word.is_none() => return None,
                _ => word.get_or_insert_default().push(letter),
            }
        }
        quote.is_none().then_some(word)
    }

    /// The value of `NAME`, `{NAME}` or `{NAME:-default}`.
    fn variable(&mut self) -> Option<String> {
        let has_braces = self.take("{");
        let (name, rest) = self.rest.split_at(name_length(self.rest));
        self.rest = rest;
        let exported = self.exported.iter().rfind(|(known, _)| known == name);
        let value = exported.map_or_else(|| (self.environment)(name), |(_, value)| value.clone());

        let mut default = "";
        if has_braces && self.take(":-") {
            (default, self.rest) = self.rest.split_at(self.rest.find(['}', '$', '`', '"', '\'', '\\'])?);
        }
        let is_valid = !name.is_empty() && (!has_braces || self.take("}"));
        is_valid.then(|| if value.is_empty() { default.to_owned() } else { value })
    }

    /// Also skips continued lines and comments.
    fn skip_blanks(&mut self) -> &mut Self {
        while self.take(" ") || self.take("\t") || self.take("\\\n") {}
        if self.rest.starts_with('#') {
            self.rest = &self.rest[self.rest.find('\n').unwrap_or(self.rest.len())..];
        }
        self
    }

    fn take(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).map(|rest| self.rest = rest).is_some()
    }
}

fn name_length(text: &str) -> usize {
    if text.starts_with(|letter: char| letter.is_ascii_digit()) {
        return 0;
    }
    text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len())
}

fn is_assignment(text: &str) -> bool {
    let length = name_length(text);
    length > 0 && text[length..].starts_with('=')
}

fn assignment(word: &str) -> Option<(String, String)> {
    let (name, value) = word.split_once('=').filter(|_| is_assignment(word))?;
    Some((name.to_owned(), value.to_owned()))
}
