//! The events of libyaml's parser, behind a safe interface. etcd's parser is a port of the same library, so both accept
//! the same syntax and encodings, also where the standard of YAML is stricter.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::marker::PhantomData;
use std::mem::MaybeUninit;

use libyaml_rs as libyaml;

pub enum Event {
    DocumentStart,
    DocumentEnd,
    StreamStart,
    StreamEnd,
    Alias(String),
    Scalar {
        anchor: Option<String>,
        tag: Option<String>,
        text: String,
        is_plain: bool,
    },
    ListStart {
        anchor: Option<String>,
    },
    MapStart {
        anchor: Option<String>,
    },
    /// The end of a list or a mapping.
    End,
}

/// The parser has refused the text.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Malformed {
    line: usize,
    problem: String,
}

pub struct Events<'a> {
    /// Initialized. It points to itself, so it must not move.
    parser: *mut libyaml::yaml_parser_t,
    input: &'a [u8],
    owned: PhantomData<libyaml::yaml_parser_t>,
}

impl<'a> Events<'a> {
    pub fn new(input: &'a [u8]) -> Self {
        let parser = Box::into_raw(Box::<libyaml::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: the allocation has the parser's type and lives until `drop`; so does the input, which is borrowed.
        unsafe {
            assert!(libyaml::yaml_parser_initialize(parser).ok, "only allocations can fail, which abort");
            libyaml::yaml_parser_set_input_string(parser, input.as_ptr(), input.len() as u64);
        }
        Self { parser, input, owned: PhantomData }
    }

    /// The next event and its line.
    pub fn next(&mut self) -> Result<(Event, usize), Malformed> {
        let mut raw = MaybeUninit::<libyaml::yaml_event_t>::uninit();
        // SAFETY: the parser is initialized. If it succeeds it has written the event, which is copied before it is
        // freed.
        unsafe {
            if !libyaml::yaml_parser_parse(self.parser, raw.as_mut_ptr()).ok {
                return Err(self.error());
            }
            let event = (copy(raw.assume_init_ref()), line(raw.assume_init_ref().start_mark));
            libyaml::yaml_event_delete(raw.as_mut_ptr());
            Ok(event)
        }
    }

    fn error(&self) -> Malformed {
        // SAFETY: the parser is initialized, and its texts are null or constants.
        let (parser, problem, context) = unsafe {
            let parser = &*self.parser;
            (parser, text(parser.problem.cast()).unwrap_or_default(), text(parser.context.cast()))
        };
        if parser.error == libyaml::YAML_READER_ERROR {
            let before = self.input.iter().take(usize::try_from(parser.problem_offset).unwrap_or(usize::MAX));
            let line = before.filter(|byte| **byte == b'\n').count() + 1;
            return Malformed { line, problem: format!("{problem}; save the file as plain text in UTF-8") };
        }
        let at = line(parser.problem_mark);
        let began = line(parser.context_mark);
        let in_line = self.input.split(|byte| *byte == b'\n').nth(at - 1).unwrap_or_default();
        let has_tab = in_line.iter().take_while(|byte| byte.is_ascii_whitespace()).any(|byte| *byte == b'\t');
        let remedy = if has_tab {
            "; indent with spaces, not with tabs"
        } else if String::from_utf8_lossy(self.input).contains('\u{a0}') {
            "; the file has no-break spaces (U+00A0), as text from a web page may: replace them with spaces"
        } else {
            ""
        };
        let problem = match context {
            Some(context) if began != at => format!("{problem} {context} from line {began}{remedy}"),
            Some(context) => format!("{problem} {context}{remedy}"),
            None => format!("{problem}{remedy}"),
        };
        Malformed { line: at, problem }
    }
}

impl Drop for Events<'_> {
    fn drop(&mut self) {
        // SAFETY: the parser is initialized, and the pointer is that of the box in `new`.
        unsafe {
            libyaml::yaml_parser_delete(self.parser);
            drop(Box::from_raw(self.parser.cast::<MaybeUninit<libyaml::yaml_parser_t>>()));
        }
    }
}

fn line(mark: libyaml::yaml_mark_t) -> usize {
    usize::try_from(mark.line).unwrap_or(usize::MAX).saturating_add(1)
}

/// # Safety
/// The event must be one that the parser returned.
unsafe fn copy(event: &libyaml::yaml_event_t) -> Event {
    // SAFETY: the type says which member of the union is set. A scalar's value is never null and has `length` bytes.
    unsafe {
        match event.type_ {
            libyaml::YAML_STREAM_START_EVENT => Event::StreamStart,
            libyaml::YAML_DOCUMENT_START_EVENT => Event::DocumentStart,
            libyaml::YAML_DOCUMENT_END_EVENT => Event::DocumentEnd,
            libyaml::YAML_ALIAS_EVENT => Event::Alias(text(event.data.alias.anchor).unwrap_or_default()),
            libyaml::YAML_SCALAR_EVENT => {
                let scalar = event.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                Event::Scalar {
                    anchor: text(scalar.anchor),
                    tag: text(scalar.tag),
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    is_plain: scalar.style == libyaml::YAML_PLAIN_SCALAR_STYLE,
                }
            }
            libyaml::YAML_SEQUENCE_START_EVENT => Event::ListStart { anchor: text(event.data.sequence_start.anchor) },
            libyaml::YAML_MAPPING_START_EVENT => Event::MapStart { anchor: text(event.data.mapping_start.anchor) },
            libyaml::YAML_SEQUENCE_END_EVENT | libyaml::YAML_MAPPING_END_EVENT => Event::End,
            _ => Event::StreamEnd,
        }
    }
}

/// # Safety
/// The pointer must be null, or point to bytes that end with a zero.
unsafe fn text(pointer: *const u8) -> Option<String> {
    // SAFETY: as the caller promises.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer.cast()) }.to_string_lossy().into_owned())
}
