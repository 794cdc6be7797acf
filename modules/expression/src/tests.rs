//! Tests of compiling and evaluating expressions.

use super::*;

fn evaluate(source: &str, json: &str) -> Result<bool, String> {
    let functions = Functions::new()?;
    let expression = Expression::compile(source, &functions)?;
    expression.check_variables(&["object"], &functions)?;
    let mut scope = functions.scope();
    if let Some(fields) = expression.variables.get("object") {
        scope.set("object", from_json(json.as_bytes(), fields).map_err(|it| it.to_string())?);
    }
    expression.holds(&scope).map_err(|why| why.to_string())
}

#[test]
fn json_values_have_their_cel_types() {
    let json = r#"{"a":1,"b":2.5,"c":"x\ny","d":[1,null],"e":{"f":true},"g":18446744073709551615}"#;
    for source in [
        "object.a + 1 == 2 && type(object.a) == int",
        "object.b > 2 && object.a < 1.5",
        r#"object.c.split("\n") == ["x", "y"] && object.c.matches("^x")"#,
        "object.d.exists(object, object == null) && object.e.f",
        "object.g > 1 && has(object.e) && !has(object.z)",
        "object.a == 1 && size(object) == 6",
        "object.?z.orValue(3) == 3 && optional.of(1).hasValue()",
    ] {
        assert_eq!(evaluate(source, json), Ok(true), "{source}");
    }
}

#[test]
fn only_selected_fields_are_read() {
    let functions = Functions::new().unwrap();
    let expression = Expression::compile("a.x.y > 1 && b.all(c, c > a.z)", &functions).unwrap();
    assert_eq!(expression.variables.names().collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(expression.variables.get("a"), Some(&Fields::Only(vec!["x".into(), "z".into()])));
    assert_eq!(expression.variables.get("b"), Some(&Fields::All));
}

#[test]
fn mistakes_are_explained() {
    let long = format!("{}1 > 0", "1 + ".repeat(200));
    for (source, expected) in [
        ("object.a <", "at 1:"),
        ("objet.a", "unknown variable `objet`"),
        ("object.a.sise() > 1", "unknown function `sise`"),
        ("object.a.matches(object.a)", "must be a string literal"),
        ("object.a.matches('(')", "unclosed group"),
        (&long, "nested at most"),
        ("object.b > 1", r#"there is no field "b""#),
        ("object.a", "expected bool, found string"),
        ("int(object.a) > 1", "int() is invalid"),
    ] {
        let error = evaluate(source, r#"{"a":"secret"}"#).unwrap_err();
        assert!(error.contains(expected) && !error.contains("secret"), "{source}: {error}");
    }
}

#[test]
fn samples_match_their_pattern() {
    for source in [r"^[a-z]([-a-z0-9]{0,61}[a-z0-9])?$", r"^(GET|PUT) /\w+\.\d{2}$"] {
        let regex = regex::Regex::new(source).unwrap();
        let samples: Vec<String> = pattern::samples(source).collect();
        assert!(samples.len() > 1 && samples.iter().all(|it| regex.is_match(it)), "{samples:?}");
    }
    assert_eq!(pattern::samples("(").count(), 0);
    assert!(pattern::samples("((a{1000}){1000}){1000}").all(|sample| sample.len() < 200));
}
