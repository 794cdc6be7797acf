//! A compiled JSON Schema, and the included files that it can refer to.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write;
use std::rc::Rc;

use boon::{CompileError, Compiler, SchemaIndex, Schemas, UrlLoader, ValidationError};
use common::config::Included;
use expression::pattern;
use serde_json::{Value, json};
use url::Url;

/// The directory of the configuration, against which a relative `$id` or `$ref` is resolved.
const BASE: &str = "instar:///";
/// The location of a rule's own schema.
const URL: &str = "instar:///.rule";

/// The included files, each under its location and under its `$id`.
#[derive(Clone, Default)]
pub struct Files(Rc<BTreeMap<String, Value>>);

impl Files {
    pub fn new(included: &[Included<'_>]) -> Result<Files, String> {
        let (mut by_location, mut by_id) = (BTreeMap::new(), BTreeMap::new());
        for file in included {
            let schema: Value = file.parse()?;
            let location = location(&file.name)?;
            let id = ["$id", "id"].iter().find_map(|name| schema.get(name)?.as_str());
            if let Some(mut id) = id.and_then(|id| location.join(id).ok()) {
                id.set_fragment(None);
                if by_id.insert(id.into(), schema.clone()).is_some() {
                    return Err(format!("{:.200}: another file has the same $id", file.name));
                }
            }
            if by_location.insert(String::from(location), schema).is_some() {
                return Err(format!("{:.200}: another file has the same location", file.name));
            }
        }
        by_id.append(&mut by_location);
        Ok(Files(Rc::new(by_id)))
    }
}

fn location(name: &str) -> Result<Url, String> {
    let location = Url::parse(BASE).and_then(|base| base.join(name));
    location.map_err(|error| format!("{name:.200}: {error}"))
}

/// Gives the compiler the included files and nothing else.
struct Loader {
    files: Files,
    /// The location and the text of each `pattern` in the schemas so far.
    patterns: Rc<RefCell<Vec<(String, String)>>>,
}

impl UrlLoader for Loader {
    fn load(&self, url: &str) -> Result<Value, Box<dyn Error>> {
        let schema = self.files.0.get(url).ok_or("it is not included")?;
        find_patterns(schema, &format!("{url}#"), &mut self.patterns.borrow_mut());
        Ok(schema.clone())
    }
}

pub struct Schema {
    schemas: Schemas,
    root: SchemaIndex,
    /// The subschemas that have a `pattern`, each with that pattern.
    patterns: Vec<(SchemaIndex, String)>,
}

impl Schema {
    /// A `source` that is a string names an included file.
    pub fn compile(source: Value, files: &Files) -> Result<Schema, String> {
        let source = match source {
            Value::String(name) => json!({"$ref": location(&name)?.as_str()}),
            inline => inline,
        };
        let found = Rc::new(RefCell::new(Vec::new()));
        find_patterns(&source, &format!("{URL}#"), &mut found.borrow_mut());
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        compiler.enable_format_assertions();
        compiler.use_loader(Box::new(Loader { files: files.clone(), patterns: found.clone() }));
        compiler.add_resource(URL, source).map_err(describe)?;
        let root = compiler.compile(URL, &mut schemas).map_err(describe)?;
        // A location that the schema uses is already compiled. Others may be data, such as a
        // `default` with a field named `pattern`.
        let patterns = found.take().into_iter().filter_map(|(location, pattern)| {
            Some((compiler.compile(&location, &mut schemas).ok()?, pattern))
        });
        Ok(Schema { patterns: patterns.collect(), schemas, root })
    }

    /// Validates samples of each pattern, while `proceed` returns true.
    pub fn warm(&self, proceed: impl Fn() -> bool) {
        for (subschema, pattern) in &self.patterns {
            for sample in pattern::samples(pattern).take_while(|_| proceed()) {
                std::hint::black_box(self.schemas.validate(&sample.into(), *subschema).is_ok());
            }
        }
    }

    /// Explains the first violation.
    pub fn validate(&self, document: &Value) -> Result<(), String> {
        self.schemas.validate(document, self.root).map_err(|error| first_cause(&error))
    }
}

fn first_cause(mut error: &ValidationError<'_, '_>) -> String {
    use boon::ErrorKind::{AllOf, Group, Reference, Schema};
    // Under `anyOf` and the like, no single cause is a violation.
    while let (Schema { .. } | Group | Reference { .. } | AllOf, Some(cause)) =
        (&error.kind, error.causes.first())
    {
        error = cause;
    }
    if error.instance_location.tokens.is_empty() {
        error.kind.to_string()
    } else {
        format!("at {}: {}", error.instance_location, error.kind)
    }
}

fn describe(error: CompileError) -> String {
    match error {
        CompileError::ValidationError { url, src } if url.starts_with(URL) => first_cause(&src),
        CompileError::ValidationError { url, src } => {
            format!("{}: {}", url.trim_start_matches(BASE).trim_end_matches('#'), first_cause(&src))
        }
        CompileError::UnsupportedUrlScheme { url } | CompileError::LoadUrlError { url, .. } => {
            let name = url.trim_start_matches(BASE);
            format!(
                "cannot load {name}: a schema can only refer to itself, and to files of --include"
            )
        }
        other => format!("{other:#}"),
    }
}

/// Collects the location and the pattern of each object under `node` that has a `pattern`.
fn find_patterns(node: &Value, location: &str, found: &mut Vec<(String, String)>) {
    match node {
        Value::Object(fields) => {
            if let Some(Value::String(pattern)) = fields.get("pattern") {
                found.push((location.to_owned(), pattern.clone()));
            }
            for (name, child) in fields {
                // A JSON Pointer, inside the fragment of a URL.
                let mut inner = format!("{location}/");
                for byte in name.replace('~', "~0").replace('/', "~1").bytes() {
                    write!(inner, "%{byte:02X}").expect("a string accepts all writes");
                }
                find_patterns(child, &inner, found);
            }
        }
        Value::Array(children) => {
            for (at, child) in children.iter().enumerate() {
                find_patterns(child, &format!("{location}/{at}"), found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise warming would fill the caches of copies.
    #[test]
    fn patterns_are_those_of_the_compiled_schema() {
        let source = |word: &str| json!({"properties": {"a/b c": {"allOf": [{word: "^x+$"}]}}});
        let with = Schema::compile(source("pattern"), &Files::default()).unwrap();
        let without = Schema::compile(source("title"), &Files::default()).unwrap();
        assert_eq!((with.patterns.len(), with.schemas.size()), (1, without.schemas.size()));
    }
}
