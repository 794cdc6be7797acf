//! A compiled JSON Schema.

use std::fmt::Write;

use boon::{CompileError, Compiler, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
use expression::pattern;
use serde_json::Value;

/// The location that errors in the schema show.
const URL: &str = "urn:schema";

pub struct Schema {
    schemas: Schemas,
    root: SchemaIndex,
    /// The subschemas that have a `pattern`, each with that pattern.
    patterns: Vec<(SchemaIndex, String)>,
}

impl Schema {
    pub fn compile(source: Value) -> Result<Schema, String> {
        let mut found = Vec::new();
        find_patterns(&source, &format!("{URL}#"), &mut found);
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        compiler.enable_format_assertions();
        // This loader knows no scheme, so a schema can only refer to itself.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.add_resource(URL, source).map_err(describe)?;
        let root = compiler.compile(URL, &mut schemas).map_err(describe)?;
        // A location that the schema uses is already compiled. Others may be data, such as a
        // `default` with a field named `pattern`.
        let patterns = found.into_iter().filter_map(|(location, pattern)| {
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
    match error.instance_location.tokens.is_empty() {
        true => error.kind.to_string(),
        false => format!("at {}: {}", error.instance_location, error.kind),
    }
}

fn describe(error: CompileError) -> String {
    match error {
        CompileError::ValidationError { src, .. } => first_cause(&src),
        CompileError::UnsupportedUrlScheme { url } | CompileError::LoadUrlError { url, .. } => {
            format!("cannot load {url}: a schema can only refer to itself")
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
    use serde_json::json;

    use super::*;

    /// Otherwise warming would fill the caches of copies.
    #[test]
    fn patterns_are_those_of_the_compiled_schema() {
        let source = |word: &str| json!({"properties": {"a/b c": {"allOf": [{word: "^x+$"}]}}});
        let with = Schema::compile(source("pattern")).unwrap();
        let without = Schema::compile(source("title")).unwrap();
        assert_eq!((with.patterns.len(), with.schemas.size()), (1, without.schemas.size()));
    }
}
