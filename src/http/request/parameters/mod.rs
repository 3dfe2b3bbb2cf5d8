//! The parameters of requests. Each is declared once, and so is the set that an operation takes.
//!
//! ```text
//!   query, headers (one constant each) ---> sets ---> the names that a handler accepts
//!                                             '-----> /openapi.json, together with `path`
//! ```
//!
//! Promises: a value of a query is read only by the parser of its declaration. Every maximum declared
//! here is enforced, which one test checks for all operations.

#![cfg_attr(not(test), expect(dead_code, reason = "only tests generate `/openapi.json`"))]

mod headers;
mod path;
pub(crate) mod query;
pub(crate) mod sets;

use serde_json::{Value, json};

use crate::request::error::HttpError;

/// The part of a request that contains a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Location {
    Path,
    Query,
    Header,
}

/// What `/openapi.json` says of a parameter, and who accepts it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Declaration {
    name: &'static str,
    location: Location,
    description: &'static str,
    is_integer: bool,
    /// The bounds of an integer, or of the length of a text.
    min: Option<u64>,
    max: Option<u64>,
    pattern: Option<&'static str>,
    is_required: bool,
    is_documented: bool,
    is_eventual_only: bool,
}

impl Declaration {
    /// Returns the parameter object of OpenAPI.
    pub(crate) fn to_openapi(self) -> Value {
        let (mut schema, min, max) = if self.is_integer {
            (json!({ "type": "integer", "format": "int64", "minimum": 0 }), "minimum", "maximum")
        } else {
            (json!({ "type": "string" }), "minLength", "maxLength")
        };
        let limits =
            [(min, json!(self.min)), (max, json!(self.max)), ("pattern", json!(self.pattern))];
        if let Some(schema) = schema.as_object_mut() {
            let limits = limits.into_iter().filter(|(_, limit)| !limit.is_null());
            schema.extend(limits.map(|(name, limit)| (name.to_owned(), limit)));
        }
        let location = match self.location {
            Location::Path => "path",
            Location::Query => "query",
            Location::Header => "header",
        };
        json!({
            "name": self.name,
            "in": location,
            "description": self.description,
            "required": self.is_required,
            "schema": schema,
        })
    }
}

/// A parameter. `P` is the parser of its value; those of paths and headers have none here.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameter<P = ()> {
    pub(crate) declaration: Declaration,
    parser: P,
}

/// Parses a value that is still percent-encoded. The first argument is the name, for errors.
type Parser<T> = fn(&str, &str) -> Result<T, HttpError>;

/// A parameter of the query whose value is a `T`.
pub(crate) type QueryParameter<T> = Parameter<Parser<T>>;

impl<T> QueryParameter<T> {
    /// Parses a value that is still percent-encoded.
    pub(crate) fn parse(&self, raw: &str) -> Result<T, HttpError> {
        (self.parser)(self.name(), raw)
    }

    /// Returns the encoded value of a `name=value` pair, if it has this parameter's name.
    pub(crate) fn value_in<'a>(&self, pair: &'a str) -> Option<&'a str> {
        pair.strip_prefix(self.name())?.strip_prefix('=')
    }
}

impl<P: Copy> Parameter<P> {
    /// Declares an optional parameter with any text as its value.
    const fn new(location: Location, name: &'static str, parser: P) -> Self {
        let declaration = Declaration {
            name,
            location,
            description: "",
            is_integer: false,
            min: None,
            max: None,
            pattern: None,
            is_required: false,
            is_documented: true,
            is_eventual_only: false,
        };
        Self { declaration, parser }
    }

    pub(crate) const fn name(&self) -> &'static str {
        self.declaration.name
    }

    /// Sets the description. A set replaces it where the parameter has a narrower meaning.
    const fn describe(mut self, description: &'static str) -> Self {
        self.declaration.description = description;
        self
    }

    /// Describes the value as a whole number that is not negative.
    const fn integer(mut self) -> Self {
        self.declaration.is_integer = true;
        self
    }

    /// Describes the least value of an integer, or the least length of a text.
    const fn min(mut self, min: u64) -> Self {
        self.declaration.min = Some(min);
        self
    }

    /// Describes the greatest value of an integer, or the greatest length of a text.
    const fn max(mut self, max: u64) -> Self {
        self.declaration.max = Some(max);
        self
    }

    /// Describes texts that are certainly valid, as a regular expression.
    const fn pattern(mut self, pattern: &'static str) -> Self {
        self.declaration.pattern = Some(pattern);
        self
    }

    /// Describes the parameter as required. The handler refuses a request without it.
    const fn required(mut self) -> Self {
        self.declaration.is_required = true;
        self
    }

    /// Leaves the parameter out of `/openapi.json`; it is accepted nevertheless.
    const fn undocumented(mut self) -> Self {
        self.declaration.is_documented = false;
        self
    }

    /// Makes the parameter unknown to [`ParameterSet::names`].
    const fn eventual_only(mut self) -> Self {
        self.declaration.is_eventual_only = true;
        self
    }
}

/// The names of the parameters that a query may have.
pub(crate) trait Names: Iterator<Item = &'static str> + Clone {}

impl<I: Iterator<Item = &'static str> + Clone> Names for I {}

/// The parameters in the query and the headers of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParameterSet(&'static [Declaration]);

impl ParameterSet {
    /// Returns the names that the query may have, without those for eventual namespaces only.
    pub(crate) fn names(self) -> impl Names {
        let is_accepted = |one: &&Declaration| !one.is_eventual_only;
        self.of_query().filter(is_accepted).map(|one| one.name)
    }

    /// Returns the names that the query of a request to an eventual namespace may have.
    pub(crate) fn eventual_names(self) -> impl Names {
        self.of_query().map(|one| one.name)
    }

    fn of_query(self) -> impl Iterator<Item = &'static Declaration> + Clone {
        self.0.iter().filter(|one| one.location == Location::Query)
    }
}

/// Returns the documented parameters of an operation: those of its path, then those of its set.
pub(crate) fn documented(path: &str, operation: &str) -> Vec<Declaration> {
    let in_path = path.split('/').filter_map(|part| part.strip_circumfix('{', '}'));
    let in_path = in_path.filter_map(|name| path::ALL.iter().find(|one| one.name() == name));
    let set = sets::BY_OPERATION.iter().find(|(id, _)| *id == operation);
    let others = set.into_iter().flat_map(|(_, set)| set.0).filter(|one| one.is_documented);
    in_path.map(|one| one.declaration).chain(others.copied()).collect()
}
