//! Splits JSON documents of any size into their objects.
//!
//! Why it exists: other stores export all keys as one document, often on one line.
//!
//! Promises: the input is a sequence of objects, of arrays of objects, and of objects with such an
//! array as their member `kvs`. Only one object of an array and the object around that array are in
//! memory, and neither beyond the limit. An object is returned as soon as its last byte has arrived.
//! An input that ends within a document is an error.
//!
//! Relies on: `serde_json` for the syntax within an object; this module only finds its end.

use std::io::{self, BufRead};

use serde_json::Value;

use super::records::RecordError;
use crate::limits::IMPORT_RECORD_BYTES_MAX;

const CUT_OFF: &str = "the input ends within a JSON document, so it is incomplete";

/// An object of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    /// The number of its first line, from 1.
    pub(super) line: u64,
    /// Whether it is an element of an array.
    pub(super) is_element: bool,
    /// Its content; `None` if it is longer than the limit. The member `kvs` of an outer object is
    /// empty: its elements were returned before.
    pub(super) content: Option<Value>,
}

/// Reads objects one by one.
#[derive(Debug)]
pub(super) struct Documents<R> {
    input: R,
    position: Position,
    /// The array that is being read.
    array: Option<Array>,
    /// Whether an array has been read to its end.
    pub(super) has_read_array: bool,
    /// Whether the input has had more than white space.
    has_content: bool,
    /// The maximum length of an object held in memory.
    pub(super) bytes_max: usize,
}

#[derive(Debug)]
struct Position {
    /// The number of the line of the next byte, from 1.
    line: u64,
    previous: u8,
}

impl Position {
    fn advance(&mut self, byte: u8) {
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
        self.previous = byte;
    }
}

#[derive(Debug)]
struct Array {
    /// The object whose member `kvs` the array is.
    outer: Option<PartialObject>,
    is_empty: bool,
}

/// An object whose end has not been read yet.
#[derive(Debug, Default)]
struct PartialObject {
    line: u64,
    is_element: bool,
    text: Vec<u8>,
    is_too_long: bool,
    /// The number of open brackets.
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
    /// The last byte outside of strings that is not white space.
    last: u8,
}

/// The reason for which the reading of an object stops.
#[derive(Clone, Copy, Debug)]
enum Stop {
    End,
    /// The array `kvs` begins.
    Array,
    Invalid(&'static str),
}

impl PartialObject {
    fn push(&mut self, byte: u8, bytes_max: usize) -> Option<Stop> {
        if self.is_in_string {
            match byte {
                b'\n' | b'\r' => return Some(Stop::Invalid("a string does not end on its line")),
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = false,
                _ => {}
            }
        } else {
            match byte {
                b'"' => self.is_in_string = true,
                b'{' | b'[' if self.depth == 1 && self.last != b':' => {
                    return Some(Stop::Invalid("an object does not end before the next one"));
                }
                b'[' if self.depth == 1 && !self.is_element && self.ends_with_kvs() => {
                    self.text.extend(b"[]");
                    self.last = b']';
                    return Some(Stop::Array);
                }
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
            if !byte.is_ascii_whitespace() {
                self.last = byte;
            }
        }
        self.is_too_long |= self.text.len() >= bytes_max;
        if !self.is_too_long {
            self.text.push(byte);
        }
        (self.depth == 0).then_some(Stop::End)
    }

    /// Whether the value of the member `kvs` is next.
    fn ends_with_kvs(&self) -> bool {
        let name = self.text.trim_ascii_end().strip_suffix(b":").map(<[u8]>::trim_ascii_end);
        let before = name.and_then(|name| name.strip_suffix(b"\"kvs\""));
        !self.is_too_long && before.is_some_and(|before| !before.ends_with(b"\\"))
    }

    fn finish(self) -> Result<Object, RecordError> {
        let Self { line, is_element, .. } = self;
        if self.is_too_long {
            return Ok(Object { line, is_element, content: None });
        }
        let Ok(text) = std::str::from_utf8(&self.text) else {
            return Err(invalid(line, "the object that begins here is not UTF-8 text"));
        };
        match serde_json::from_str(text) {
            Ok(content) => Ok(Object { line, is_element, content: Some(content) }),
            Err(error) => Err(invalid(
                line,
                format!("the object that begins here is not JSON: {error} of it"),
            )),
        }
    }
}

fn invalid(line: u64, reason: impl Into<String>) -> RecordError {
    RecordError { line, reason: reason.into(), last: true }
}

fn unread(line: u64, error: &io::Error) -> RecordError {
    invalid(line, format!("the input cannot be read: {error}"))
}

impl<R: BufRead> Documents<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            position: Position { line: 1, previous: 0 },
            array: None,
            has_read_array: false,
            has_content: false,
            bytes_max: IMPORT_RECORD_BYTES_MAX,
        }
    }

    /// Reads the next object of an export. Even that of a store without keys has an array or an object.
    pub(super) fn next_of_export(&mut self) -> Result<Option<Object>, RecordError> {
        let object = self.next()?;
        self.has_content |= object.is_some() || self.has_read_array;
        if !self.has_content {
            return Err(invalid(1, "the input is empty, so the export probably failed"));
        }
        Ok(object)
    }

    /// Reads the next object; `None` at the end. After an error only [`Self::leave_line`] continues.
    pub(super) fn next(&mut self) -> Result<Option<Object>, RecordError> {
        loop {
            let begun = match self.array.take() {
                Some(array) => self.next_in(array)?,
                None => match self.skip_space()? {
                    None => return Ok(None),
                    Some(b'{') => Some(self.begin(false)),
                    Some(b'[') => {
                        self.consume(b'[');
                        self.array = Some(Array { outer: None, is_empty: true });
                        None
                    }
                    Some(_) => self.skip_mark().map(|()| None)?,
                },
            };
            let Some(mut object) = begun else { continue };
            match self.read(&mut object)? {
                Stop::End => return object.finish().map(Some),
                Stop::Array => self.array = Some(Array { outer: Some(object), is_empty: true }),
                Stop::Invalid(why) => return Err(invalid(object.line, why)),
            }
        }
    }

    /// Skips the rest of a line after an error in it, and continues outside of any document.
    pub(super) fn leave_line(&mut self, line: u64) -> Result<(), RecordError> {
        self.array = None;
        while self.position.line == line
            && let Some(byte) = self.peek()?
        {
            self.consume(byte);
        }
        Ok(())
    }

    /// Begins the next element of an array. At the array's end it returns the object around it.
    fn next_in(&mut self, array: Array) -> Result<Option<PartialObject>, RecordError> {
        let mut next = self.skip_space()?;
        match next {
            Some(b']') => {
                self.consume(b']');
                self.has_read_array = true;
                return Ok(array.outer);
            }
            Some(b',') if !array.is_empty => {
                self.consume(b',');
                next = self.skip_space()?;
            }
            Some(_) if !array.is_empty => {
                return Err(invalid(self.position.line, "neither `,` nor `]` follows a record"));
            }
            _ => {}
        }
        self.array = Some(Array { is_empty: false, ..array });
        match next {
            Some(b'{') => Ok(Some(self.begin(true))),
            Some(b']') => Err(invalid(self.position.line, "no record follows the last `,`")),
            Some(_) => Err(invalid(self.position.line, "a record is not a JSON object")),
            None => Err(invalid(self.position.line, CUT_OFF)),
        }
    }

    fn begin(&self, is_element: bool) -> PartialObject {
        PartialObject { line: self.position.line, is_element, ..PartialObject::default() }
    }

    fn read(&mut self, object: &mut PartialObject) -> Result<Stop, RecordError> {
        loop {
            let chunk =
                self.input.fill_buf().map_err(|error| unread(self.position.line, &error))?;
            if chunk.is_empty() {
                return Err(invalid(self.position.line, CUT_OFF));
            }
            let (mut taken, mut stop) = (0, None);
            for &byte in chunk {
                stop = object.push(byte, self.bytes_max);
                if !matches!(stop, Some(Stop::Invalid(_))) {
                    self.position.advance(byte);
                    taken += 1;
                }
                if stop.is_some() {
                    break;
                }
            }
            self.input.consume(taken);
            if let Some(stop) = stop {
                return Ok(stop);
            }
        }
    }

    /// Skips the byte-order mark of a file that was appended to another one.
    fn skip_mark(&mut self) -> Result<(), RecordError> {
        for byte in "\u{feff}".bytes() {
            if self.peek()? != Some(byte) {
                return Err(invalid(
                    self.position.line,
                    "it is neither a JSON object nor an array",
                ));
            }
            self.consume(byte);
        }
        Ok(())
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn skip_space(&mut self) -> Result<Option<u8>, RecordError> {
        loop {
            match self.peek()? {
                Some(byte) if byte.is_ascii_whitespace() => self.consume(byte),
                other => return Ok(other),
            }
        }
    }

    fn peek(&mut self) -> Result<Option<u8>, RecordError> {
        let chunk = self.input.fill_buf().map_err(|error| unread(self.position.line, &error))?;
        Ok(chunk.first().copied())
    }

    fn consume(&mut self, byte: u8) {
        self.input.consume(1);
        self.position.advance(byte);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn all(text: &[u8], at_a_time: usize) -> Result<Vec<Object>, RecordError> {
        let mut documents = Documents::new(BufReader::with_capacity(at_a_time, text));
        std::iter::from_fn(|| documents.next().transpose()).collect()
    }

    fn any_object() -> impl Strategy<Value = Value> {
        let text = || "(a|\"|\\\\|\\{|\\}|\\[|\\]|,|:|\n|é|\"kvs|kvs){0,4}";
        let members = move |inner| {
            prop::collection::btree_map(text(), inner, 0..4).prop_map(|members| json!(members))
        };
        let leaf = prop_oneof![text().prop_map(Value::from), any::<u64>().prop_map(Value::from)];
        let value = leaf.prop_recursive(3, 12, 3, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                members(inner)
            ]
        });
        members(value.boxed())
    }

    #[test]
    fn objects_have_their_line_with_any_line_end() {
        for end in ["\n", "\r\n", "\r"] {
            let text = "[\n{\n},\n\n{}]\n\u{feff}{}".replace('\n', end);
            let lines: Vec<_> = all(text.as_bytes(), 1).unwrap().iter().map(|o| o.line).collect();
            assert_eq!(lines, [2, 5, 6], "{end:?}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (text, line, cause) in [
            (&b"[{},\n]"[..], 2, "no record follows"),
            (b"[{}\n{}]", 2, "neither `,` nor `]`"),
            (b"[,{}]", 1, "not a JSON object"),
            (b"{}\n{\"a\":1\n{}", 2, "does not end before"),
            (b"{\"a\":\"1\n\"}", 1, "a string does not end"),
            (b"{}\n{a:1}", 2, "is not JSON"),
            (b"{\"caf\xe9\":1}", 1, "not UTF-8"),
            (b"[]\nError", 2, "neither a JSON object"),
        ] {
            let error = all(text, 3).unwrap_err();
            assert!(error.line == line && error.reason.contains(cause), "{error:?}");
        }
    }

    #[test]
    fn an_endless_line_is_read_object_by_object() {
        struct Endless(std::iter::Cycle<std::str::Bytes<'static>>);
        impl Read for Endless {
            fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
                to.fill_with(|| self.0.next().unwrap());
                Ok(to.len())
            }
        }
        let elements = Endless(r#"{"a":1},{"a":"longer than the limit"},"#.bytes().cycle());
        let start = &br#"{"header":{},"kvs":["#[..];
        let mut documents = Documents::new(BufReader::new(start.chain(elements)));
        documents.bytes_max = 24;
        for _ in 0..1000 {
            assert_eq!(documents.next().unwrap().unwrap().content, Some(json!({"a": 1})));
            assert_eq!(documents.next().unwrap().unwrap().content, None);
        }
    }

    proptest! {
        #[test]
        fn objects_are_those_that_serde_wrote(
            objects in prop::collection::vec(any_object(), 0..4), has_outer: bool, is_pretty: bool,
            at_a_time in 1_usize..40, cut: prop::sample::Index
        ) {
            let outer = |kvs: &[Value]| json!({"a\"kvs": [1], "header": {"kvs": [2]}, "kvs": kvs, "more": true});
            let document = if has_outer { outer(&objects) } else { json!(objects) };
            let text = if is_pretty { format!("{document:#}") } else { document.to_string() };
            let read = all(text.as_bytes(), at_a_time).unwrap();
            let read: Vec<_> = read.into_iter().map(|object| object.content.unwrap()).collect();
            let expected: Vec<_> = objects.into_iter().chain(has_outer.then(|| outer(&[]))).collect();
            prop_assert_eq!(read, expected);

            let part = &text.as_bytes()[..1 + cut.index(text.len() - 1)];
            prop_assert_eq!(all(part, at_a_time).unwrap_err().reason, CUT_OFF);
        }

        #[test]
        fn only_json_is_accepted(
            text in "(\\[|\\]|\\{|\\}|\\{\\}|,|:|\"|\\\\|\"kvs\":|\"a\":|1|\n){0,10}", at_a_time in 1_usize..9
        ) {
            let read = all(text.as_bytes(), at_a_time);
            prop_assert_eq!(&read, &all(text.as_bytes(), 1000));
            let is_json = serde_json::Deserializer::from_str(&text).into_iter::<Value>().all(|v| v.is_ok());
            prop_assert!(is_json || read.is_err());
        }
    }
}
