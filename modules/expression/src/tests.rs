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
    let expression = Expression::compile("a.x.all(e, e.y > b) && has(a.z)", &functions).unwrap();
    assert_eq!(expression.variables.names().collect::<Vec<_>>(), ["b", "a"]);
    let json = br#"{"x":[{"y":1,"unread":2}],"z":{"unread":3},"unread":4}"#;
    let read = format!("{:?}", from_json(json, expression.variables.get("a").unwrap()).unwrap());
    assert!(read.contains("\"y\"") && !read.contains("unread"), "{read}");
}

/// Whichever parts are converted, the result is the same as for the whole document.
#[test]
fn skipping_fields_does_not_change_results() {
    let json = r#"{"l":[{"a":1,"b":[{"c":2}]},{"a":0,"a":3,"b":[]}],"m":{"k":{"a":1}},"n":null}"#;
    for source in [
        "object.l.all(e, e.a > 0 && e.b.all(e, e.c == 2))",
        "object.l.filter(e, e.a == 1)[0].b[0].c == 2",
        "object.l.map(e, e.b).exists(b, size(b) == 0)",
        "object.l.exists_one(e, e.a == 3) && size(object.l) == 2",
        "object.l.exists(e, e == {'a': 3, 'b': []} && e.a == 3)",
        "has(object.l) && object.l.all(e, has(e.b) && !has(e.z))",
        "object.m.all(k, k == 'k') && object.m.k.a == 1",
        "object.m.k.a == 1 && {'a': 1} == object.m.k && 'k' in object.m",
        "object.l.all(object, .object.m.k.a == 1 || object.a > 0)",
        "object.n == null || object.n.a == 1",
    ] {
        assert_eq!(evaluate(source, json), Ok(true), "{source}");
        assert_eq!(evaluate(&format!("({source}) && size(object) == 3"), json), Ok(true));
    }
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
