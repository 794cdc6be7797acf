//! Tests of the recognised formats and their renderings.

use instar_kubernetes::testing::{field, object};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::*;
use crate::limits;

fn kind(value: impl AsRef<[u8]>) -> Kind {
    format(value.as_ref()).kind
}

#[test]
fn kinds_are_recognised() {
    for value in ["{}", " [1]\n", "1", "\"a\"", "null"] {
        assert_eq!(kind(value), Kind::Json, "{value}");
    }
    for value in ["a: 1", "- a", "{a: 1}", "a: 1\n---\nb: 2"] {
        assert_eq!(kind(value), Kind::Yaml, "{value}");
    }
    for value in ["", "hello", "a: b: c", "{\"a\":", "# note", "\u{e4}\tb\r\n", "http://a:1"] {
        assert_eq!(kind(value), Kind::Text, "{value}");
    }
    for value in [&b"\xff"[..], b"a\0", b"k8s\0", b"k8s\0\xff", b"\"\xff\""] {
        assert_eq!(kind(value), Kind::Binary, "{value:?}");
    }
}

#[test]
fn json_keeps_its_order_and_spelling() {
    let value = r#"{"z":1.10,"a":[1e400,-0,123456789012345678901234567890,{"k":[],"l":{}}],
        "z":"\u00e4\"\\","text":"one\ntwo\n","no":"no"}"#;
    let json = r#"{
  "z": 1.10,
  "a": [
    1e400,
    -0,
    123456789012345678901234567890,
    {
      "k": [],
      "l": {}
    }
  ],
  "z": "\u00e4\"\\",
  "text": "one\ntwo\n",
  "no": "no"
}"#;
    let yaml = r#"z: 1.10
a:
  - 1e400
  - -0
  - 123456789012345678901234567890
  - k: []
    l: {}
z: "ä\"\\"
text: |
  one
  two
"no": "no"
"#;
    let formatted = format(value.as_bytes());
    assert_eq!(formatted.json.as_deref(), Some(json));
    assert_eq!(formatted.yaml.as_deref(), Some(yaml));
}

#[test]
fn yaml_is_also_shown_as_json() {
    let value = "# note\nz: &list [1, no, true, ~, .inf]\n7: *list\n";
    let Formatted { json, yaml, .. } = format(value.as_bytes());
    assert_eq!(yaml.as_deref(), Some(value));
    let compact: String = json.unwrap().split_whitespace().collect();
    assert_eq!(compact, r#"{"z":[1,"no",true,null,".inf"],"7":[1,"no",true,null,".inf"]}"#);
}

fn random_text(random: &mut StdRng) -> String {
    let pieces = "a|b c|null|No|~|1|0x1|.5|-|- |: |:|#| #|'|\"|\\|\n|\n|\r|\t| |---|<<|*|&|!|[|}|,|?|%|\
                  \u{e4}|\u{7f}|\u{85}|\u{a0}|\u{2028}|\u{feff}|\u{1f600}|\0|/";
    let pieces: Vec<&str> = pieces.split('|').collect();
    let text: String =
        (0..random.random_range(0..5)).map(|_| *pieces.choose(random).unwrap()).collect();
    if random.random_ratio(1, 100) { text.repeat(600) } else { text }
}

fn random_value(random: &mut StdRng, depth: usize) -> Value {
    let count = random.random_range(0..4);
    match random.random_range(0..if depth == 0 { 4 } else { 8 }) {
        0 => [json!(null), json!(true), json!(-7), json!(0.5)].choose(random).unwrap().clone(),
        1..4 => random_text(random).into(),
        4..6 => (0..count).map(|_| random_value(random, depth - 1)).collect(),
        _ => (0..count).map(|_| (random_text(random), random_value(random, depth - 1))).collect(),
    }
}

#[test]
fn renderings_have_the_meaning_of_the_value() {
    let seed =
        std::env::var("INSTAR_SEED").map_or_else(|_| rand::random(), |it| it.parse().unwrap());
    println!("INSTAR_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..1_000 {
        let value = random_value(&mut random, 3);
        let Formatted { json, yaml, .. } = format(value.to_string().as_bytes());
        assert_eq!(json.unwrap(), format!("{value:#}"));
        let yaml = yaml.unwrap();
        assert_eq!(serde_saphyr::from_str::<Value>(&yaml).ok(), Some(value), "{yaml}");
    }
}

#[test]
fn renderings_beyond_the_limits_are_left_out() {
    let nested = |depth, inner: &str| format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth));
    let depth = limits::CONSOLE_FORMAT_DEPTH;
    assert!(format(nested(depth, "1").as_bytes()).json.is_some());
    assert!(format(nested(depth, "yaml").as_bytes()).json.is_some());
    let plain = Formatted { kind: Kind::Json, json: None, yaml: None };
    assert_eq!(format(nested(100_000, "1").as_bytes()), plain);
    assert_eq!(kind(nested(100_000, "yaml")), Kind::Text);
    assert_eq!(kind("- ".repeat(10_000)), Kind::Text);
    let wide = "1,".repeat(limits::CONSOLE_FORMAT_OUTPUT_BYTES / depth) + "1";
    assert_eq!(format(nested(depth, &wide).as_bytes()), plain);
    // YAML cannot represent half of a surrogate pair.
    let surrogate = format(br#""\ud800""#);
    assert_eq!((surrogate.json.is_some(), surrogate.yaml), (true, None));
}

#[test]
fn aliases_cannot_expand_without_bound() {
    let list = |item: &str| [item; 10].join(",");
    let mut many = format!("a0: &a0 [{}]\n", list("x"));
    for level in 1..10 {
        many += &format!("a{level}: &a{level} [{}]\n", list(&format!("*a{}", level - 1)));
    }
    assert_eq!(kind(many), Kind::Text);
    let long = "x".repeat(200_000);
    let large = format!("a: &a {long}\nb: &b [{}]\nc: [{}]\n", list("*a"), list("*b"));
    assert_eq!(kind(large), Kind::Text);
}

#[test]
fn kubernetes_objects_show_their_type_and_metadata() {
    let object = |raw: &[u8]| format(&object("Pod", raw));
    let owner = [field(1, "Job"), field(3, "j"), field(4, "u0"), field(5, "batch/v1"), vec![48, 1]];
    let metadata = [
        field(1, "web-1"),
        field(2, "web-"),
        field(3, "default"),
        field(5, "u1"),
        vec![56, 2],
        field(8, [8, 61, 16, 0]),
        field(9, []),
        field(11, [field(1, "app"), field(2, "web")].concat()),
        field(12, [field(1, "note"), field(2, "<b>")].concat()),
        field(13, owner.concat()),
        field(14, "a/b"),
        field(17, "managed fields"),
    ];
    let pod = object(&[field(1, metadata.concat()), field(2, "text")].concat());
    let yaml = r#"apiVersion: v1
kind: Pod
metadata:
  name: web-1
  generateName: web-
  namespace: default
  uid: u1
  generation: 2
  creationTimestamp: "1970-01-01T00:01:01Z"
  labels:
    app: web
  annotations:
    note: "<b>"
  ownerReferences:
    - kind: Job
      name: j
      uid: u0
      apiVersion: batch/v1
      controller: true
  finalizers:
    - a/b
spec: text
"#;
    assert_eq!((pod.kind, pod.yaml.as_deref()), (Kind::Kubernetes, Some(yaml)));
    let json: Value = serde_json::from_str(&pod.json.unwrap()).unwrap();
    assert_eq!(json, serde_saphyr::from_str::<Value>(yaml).unwrap());
    assert_eq!(object(b"\xff").yaml.as_deref(), Some("apiVersion: v1\nkind: Pod\nraw: /w==\n"));
    let nested = (0..1_000).fold(Vec::new(), |inner, _| [field(9, inner), field(9, "a")].concat());
    assert!(object(&nested).yaml.is_some(), "the depth is bounded");
}

macro_rules! stored {
    ($name:literal) => {
        include_bytes!(concat!("../../../kubernetes-decoder/testdata/", $name, ".pb"))
    };
}

#[test]
fn objects_of_a_real_api_server_are_decoded() {
    let read = |value: &[u8]| serde_json::from_str::<Value>(&format(value).json.unwrap()).unwrap();
    let (before, after) = (read(stored!("pod")), read(stored!("pod-new-image")));
    let container = json!({
        "name": "web",
        "image": "nginx:1.27",
        "args": ["--verbose"],
        "ports": [{ "containerPort": 80, "protocol": "TCP" }],
        "env": [{ "name": "MODE", "value": "live" }],
        "terminationMessagePath": "/dev/termination-log",
        "imagePullPolicy": "IfNotPresent",
        "terminationMessagePolicy": "File",
    });
    assert_eq!(before["spec"]["containers"], json!([container]));
    assert_eq!(before["status"], json!({ "phase": "Pending", "qosClass": "BestEffort" }));
    assert!(!before.to_string().contains("field"), "{before}");
    let mut expected = before;
    expected["metadata"]["generation"] = json!(2);
    expected["spec"]["containers"][0]["image"] = json!("nginx:1.29");
    assert_eq!(after, expected);

    let spec = &read(stored!("deployment"))["spec"];
    assert_eq!(spec["replicas"], 3);
    assert_eq!(spec["template"]["spec"]["containers"][0]["image"], "registry.example/api:2.1");
    assert_eq!(read(stored!("configmap"))["data"], json!({ "color": "blue" }));
    // Its fields have no names here. These are the port and the target port.
    let port = &read(stored!("service"))["field2"]["field1"];
    assert_eq!([&port["field3"], &port["field4"]["field2"]], [80, 8080]);
}

#[test]
fn damaged_objects_are_shown_somehow() {
    let pod = stored!("pod");
    for at in 0..pod.len() {
        let mut damaged = *pod;
        damaged[at] ^= 0x82;
        let formatted = format(&damaged);
        let is_json = formatted.json.is_some_and(|text| json::is_valid(&text));
        assert!(is_json || formatted.kind == Kind::Binary, "at byte {at}");
    }
}
