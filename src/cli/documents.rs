//! Splits JSON documents of any size into their objects.
//!
//! Why it exists: other stores export all keys as one document, often on one line.
//!
//! Promises: the input is a sequence of objects, of arrays of objects, and of objects with such an
//! array as their field `kvs`. Only one object of an array and the object around that array are in
//! memory, and neither beyond the limit. An object is returned as soon as its last byte has arrived.
//! An input that ends within a document is an error.
//!
//! Relies on: [`JsonStream`] for each element and field.

use std::io::Read;

use serde_json::{Map, Value};

use super::json_stream::{JsonStream, invalid};
use super::records::RecordError;
use crate::limits::IMPORT_RECORD_BYTES_MAX;

/// An object of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    /// The number of its first line, from 1.
    pub(super) line: u64,
    /// Whether it is an element of an array.
    pub(super) is_element: bool,
    /// Its content; `None` if it is longer than the limit. The field `kvs` of an outer object is
    /// empty: its elements were returned before.
    pub(super) content: Option<Value>,
}

/// Reads objects one by one.
#[derive(Debug)]
pub(super) struct Documents<R> {
    stream: JsonStream<R>,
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
struct Array {
    /// The object whose field `kvs` the array is.
    outer: Option<OuterObject>,
    is_empty: bool,
}

/// An object outside of any array, whose end has not been read yet.
#[derive(Debug)]
struct OuterObject {
    line: u64,
    /// Its fields so far; `None` if they are longer than the limit.
    fields: Option<Map<String, Value>>,
    bytes_left: usize,
}

impl OuterObject {
    fn is_empty(&self) -> bool {
        self.fields.as_ref().is_some_and(Map::is_empty)
    }

    /// Adds a field. A name or value is `None` if it exceeds the limit.
    fn add(&mut self, name: Option<String>, value: Option<Value>) {
        match (&mut self.fields, name, value) {
            (Some(fields), Some(name), Some(value)) => drop(fields.insert(name, value)),
            _ => self.fields = None,
        }
    }
}

impl<R: Read> Documents<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            stream: JsonStream::new(input),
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
            let object = match self.array.take() {
                Some(array) => self.read_element(array)?,
                None if self.stream.peek()?.is_none() => return Ok(None),
                None => self.begin_document()?,
            };
            if object.is_some() {
                return Ok(object);
            }
        }
    }

    /// Skips the rest of a line after an error in it, and continues outside of any document.
    pub(super) fn leave_line(&mut self, line: u64) -> Result<(), RecordError> {
        self.array = None;
        self.stream.leave_line(line)
    }

    /// Reads a document up to its end, or to the beginning of its array.
    fn begin_document(&mut self) -> Result<Option<Object>, RecordError> {
        let line = self.stream.line;
        if self.stream.accept(b'{')? {
            let fields = Some(Map::new());
            return self.read_fields(OuterObject { line, fields, bytes_left: self.bytes_max });
        }
        if self.stream.accept(b'[')? {
            self.array = Some(Array { outer: None, is_empty: true });
            return Ok(None);
        }
        // A file that was appended to another one brings its byte-order mark.
        for byte in "\u{feff}".bytes() {
            if !self.stream.accept(byte)? {
                return Err(invalid(line, "it is neither a JSON object nor an array"));
            }
        }
        Ok(None)
    }

    /// Reads the further fields of an object, and returns it. Returns `None` where its array `kvs` begins.
    fn read_fields(&mut self, mut outer: OuterObject) -> Result<Option<Object>, RecordError> {
        while !self.stream.accept(b'}')? {
            if !outer.is_empty() && !self.stream.accept(b',')? {
                let reason = "an object does not end before the next value, or lacks a `,`";
                return Err(invalid(outer.line, reason));
            }
            let name = match self.stream.value(&mut outer.bytes_left)? {
                Some(Value::String(name)) => Some(name),
                Some(_) => return Err(invalid(outer.line, "a field of an object has no name")),
                None => None,
            };
            if !self.stream.accept(b':')? {
                return Err(invalid(outer.line, "no `:` follows the name of a field of an object"));
            }
            if name.as_deref() == Some("kvs") && self.stream.accept(b'[')? {
                outer.add(name, Some(Value::Array(Vec::new())));
                self.array = Some(Array { outer: Some(outer), is_empty: true });
                return Ok(None);
            }
            let value = self.stream.value(&mut outer.bytes_left)?;
            outer.add(name, value);
        }
        let content = outer.fields.map(Value::Object);
        Ok(Some(Object { line: outer.line, is_element: false, content }))
    }

    /// Reads the next element of an array. At the array's end it reads on in the object around it.
    fn read_element(&mut self, array: Array) -> Result<Option<Object>, RecordError> {
        if self.stream.accept(b']')? {
            self.has_read_array = true;
            return array.outer.map_or(Ok(None), |outer| self.read_fields(outer));
        }
        if !array.is_empty && !self.stream.accept(b',')? {
            return Err(self.stream.invalid("neither `,` nor `]` follows a record"));
        }
        match self.stream.peek()? {
            Some(b'{') | None => {}
            Some(b']') => return Err(self.stream.invalid("no record follows the last `,`")),
            Some(_) => return Err(self.stream.invalid("a record is not a JSON object")),
        }
        let line = self.stream.line;
        let mut bytes_left = self.bytes_max;
        let content = self.stream.value(&mut bytes_left)?;
        self.array = Some(Array { is_empty: false, ..array });
        Ok(Some(Object { line, is_element: true, content }))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::json_stream::CUT_OFF;

    /// A text whose bytes arrive in pieces.
    struct Pieces<'a> {
        text: &'a [u8],
        at_a_time: usize,
    }

    impl Read for Pieces<'_> {
        fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
            let count = to.len().min(self.at_a_time);
            self.text.read(&mut to[..count])
        }
    }

    fn all(text: &[u8], at_a_time: usize) -> Result<Vec<Object>, RecordError> {
        let mut documents = Documents::new(Pieces { text, at_a_time });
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
            (b"{\"a\":\"1\n\"}", 1, "control character"),
            (b"{}\n[{\"a\":1\n{}]", 2, "expected `,` or `}` at line 2"),
            (b"{1:1}", 1, "has no name"),
            (b"{\"a\" 1}", 1, "no `:` follows"),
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
        let mut documents = Documents::new(start.chain(elements));
        documents.bytes_max = 24;
        for _ in 0..1000 {
            assert_eq!(documents.next().unwrap().unwrap().content, Some(json!({"a": 1})));
            assert_eq!(documents.next().unwrap().unwrap().content, None);
        }
    }

    #[test]
    fn reading_continues_after_an_outer_object_beyond_the_limit() {
        for at_a_time in [1, 1000] {
            let text = &br#"{"a":1,"b":"longer than the limit","c":2} {"a":1}"#[..];
            let mut documents = Documents::new(Pieces { text, at_a_time });
            documents.bytes_max = 24;
            assert_eq!(documents.next().unwrap().unwrap().content, None);
            assert_eq!(documents.next().unwrap().unwrap().content, Some(json!({"a": 1})));
        }
    }

    #[test]
    fn value_beyond_the_buffer_is_skipped_and_its_lines_are_counted() {
        let elements = "1,\n".repeat(100_000);
        let text = format!("[{{\"a\":[{elements}1]}},\n{{\"a\":1}}]");
        let mut documents = Documents::new(text.as_bytes());
        documents.bytes_max = 24;
        assert_eq!(documents.next().unwrap().unwrap().content, None);
        let next = documents.next().unwrap().unwrap();
        assert_eq!((next.line, next.content), (100_002, Some(json!({"a": 1}))));
    }

    #[test]
    fn number_may_arrive_in_any_pieces() {
        for at_a_time in 1..12 {
            let objects = all(br#"{"a":-12.5e-1,"b":true}"#, at_a_time).unwrap();
            assert_eq!(objects[0].content, Some(json!({"a": -1.25, "b": true})), "{at_a_time}");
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
