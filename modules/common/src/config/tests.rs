//! Tests of the forms in which a configuration can be written.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;

#[derive(Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Example {
    times: Vec<Millis>,
    sizes: Vec<Size>,
    #[serde(deserialize_with = "scalar")]
    count: Option<u32>,
    #[serde(deserialize_with = "scalar")]
    warn: bool,
    text: String,
    any: BTreeMap<String, Value>,
}

fn example(config: &str) -> Example {
    parse(config.as_bytes()).unwrap_or_else(|error| panic!("{config}: {error}"))
}

#[test]
fn units_are_converted_in_any_case() {
    let times = example("times: [1h 30m, 1us, 1H, 30 Minutes, 5MS, 1.5h, 1month]").times;
    assert_eq!(
        times,
        [5_400_000, 1, 3_600_000, 1_800_000, 5, 5_400_000, 2_630_016_000].map(Millis)
    );
    let sizes = example("sizes: [7, '7', 2 KB, 1MiB, 1mib, 2Gi, 1.5kb, 1TB, 1_000, 1e3]").sizes;
    let expected = [7, 7, 2_000, 1 << 20, 1 << 20, 2 << 30, 1_500, 10_u64.pow(12), 1_000, 1_000];
    assert_eq!(sizes, expected.map(Size));
}

#[test]
fn numbers_and_switches_may_be_quoted() {
    for count in ["1000", "'1000'", "\"1000\"", "1_000", "1e3", "0x3e8", "+1000"] {
        assert_eq!(example(&format!("count: {count}")).count, Some(1_000), "{count}");
    }
    assert_eq!([example("count:").count, example("count: null").count], [None, None]);
    for (word, expected) in [("True", true), ("'true'", true), ("yes", true), ("OFF", false)] {
        assert_eq!(example(&format!("warn: {word}")).warn, expected, "{word}");
    }
}

#[test]
fn empty_documents_give_the_default() {
    for config in ["", "# nothing\n", "{}", "\u{feff}", "---\n"] {
        assert_eq!(example(config), Example::default(), "{config:?}");
    }
}

#[test]
fn encodings_and_line_ends_make_no_difference() {
    let text = "\u{feff}---\r\ntext: é🚫\r\ncount: 1\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    for file in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(parse(&file), Ok(example("{text: é🚫, count: 1}")));
    }
    for (file, problem) in [
        (&b"count: 1\ntext: \xe9"[..], "line 2 is not UTF-8"),
        (b"c\0o\0", "as UTF-16 does"),
        (b"\xff\xfec", "invalid UTF-16"),
    ] {
        assert!(parse::<Example>(file).unwrap_err().contains(problem), "{problem}");
    }
}

#[test]
fn json_is_read_as_json() {
    let json = "{\n\t\"text\": \"\\ud83d\\uDEAB \\\\ud83d\\\\udeab \\u00e9\\u00e9 \\/\"\n}";
    assert_eq!(example(json).text, r"🚫 \ud83d\udeab éé /");
    assert_eq!(example(r"text: '\ud83d\udeab'").text, r"\ud83d\udeab");
}

#[test]
fn errors_name_the_place_and_the_cause() {
    for (config, place, problem) in [
        ("times: [1s, 30]", "times[1]", "with a unit"),
        ("times: [200y]", "times[0]", "at most 100 years"),
        ("times: [1h 30M]", "times[0]", "`m` for minutes, or `months`"),
        ("\nsizes: [99999999999GiB]", "line 2", "expected a size"),
        ("sizes: [10M]", "sizes[0]", "ambiguous"),
        ("sizes: [1.000KB]", "sizes[0]", "expected a size"),
        ("count: 1.000", "count", "a whole number"),
        ("count: 1,000", "count", "a whole number"),
        ("count: -1", "count", "a whole number"),
        (r#"{"time": []}"#, "column 2", "unknown field `time`"),
        ("Text: a", "Text", "expected one of"),
        ("text: ! has(a)", "text", "leading `!`"),
        ("text: !has(a)", "text", "leading `!`"),
        ("text: !has(a) || b", "line 1", "single quotes"),
        ("text: a ? b : c", "line 1", "single quotes"),
        (r#"text: "^\d+$""#, "line 1", "single quotes"),
        ("any:\n\ta: 1", "line 2", "not tabs"),
        ("any: {a: {b: 1, b: 2}}", "any.a", "`b` is given twice"),
        ("any: {a: &a {b: 1}, c: {<<: *a}}", "any.c", "merge keys"),
    ] {
        let error = parse::<Example>(config.as_bytes()).unwrap_err();
        assert!(error.contains(place) && error.contains(problem), "{config}: {error}");
    }
}

#[test]
fn included_files_are_parsed_on_their_own() {
    let config = b"count: 1\n--- # instar include: a.yaml\r\n\xef\xbb\xbf---\nb: 2\n\
                   --- # instar include: c/d.json\n[";
    let (own, files) = parse_with_files::<Example>(config).unwrap();
    assert_eq!((own.count, files.len(), &*files[0].name), (Some(1), 2, "a.yaml"));
    assert_eq!(files[0].parse(), Ok(json!({"b": 2})));
    assert!(files[1].parse::<Value>().unwrap_err().starts_with("c/d.json: "));
    assert!(parse::<Example>(config).unwrap_err().contains("omit --include"));
}

#[test]
fn null_is_never_a_word() {
    #[derive(Default, Deserialize)]
    struct Optional {
        #[serde(deserialize_with = "text_or_empty")]
        prefix: String,
    }
    for (written, optional, is_valid_if_required) in [
        ("null", "", false),
        ("~", "", false),
        ("", "", true),
        ("'null'", "null", true),
        ("007", "007", true),
    ] {
        assert_eq!(
            parse::<Optional>(format!("prefix: {written}").as_bytes()).unwrap().prefix,
            optional
        );
        let (config, text) =
            (format!("rules:\n- prefix: {written}"), example(&format!("text: {written}")).text);
        assert_eq!(
            check_no_null_prefix(config.as_bytes(), [text].iter()).is_ok(),
            is_valid_if_required,
            "{written}"
        );
    }
}
