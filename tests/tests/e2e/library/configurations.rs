//! Checks of how configurations reach the modules: their forms, their prefixes and their files.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::ctl::text;

use super::{MODULES, Users, example};

/// The settings whose value is a keyword, a switch, a duration or a size.
const WORDS: [&str; 10] = [
    "per",
    "from",
    "ttl",
    "timeout",
    "max_age",
    "max_bytes",
    "warn",
    "immutable",
    "values",
    "per_user",
];

/// Quotes the numbers of a configuration, and changes the case of its words and units.
fn as_typed(yaml: &str) -> String {
    let retype = |line: &str| {
        let (name, value) = line.split('#').next()?.trim_end().split_once(": ")?;
        let is_word = WORDS.contains(&name.trim_start_matches([' ', '-']));
        // `30M` is rejected, because it could mean months.
        let word = || value.to_uppercase().replace("MIB", "mib").replace('M', "Min");
        match value.parse::<u64>() {
            Ok(number) => Some(format!("{name}: \"{number}\"")),
            Err(_) => is_word.then(|| format!("{name}: {}", word())),
        }
    };
    yaml.lines().map(|line| retype(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

/// The last form stays in effect, so the later checks also show that it means the same.
pub async fn examples_are_read_in_every_form(users: &Users<'_>) -> Result<()> {
    for ((name, page), _) in MODULES {
        let Some(yaml) = example(page) else { continue };
        ensure!(as_typed(yaml) != yaml, "{name} has nothing to type differently");
        let windows = format!("\u{feff}---\n{}", as_typed(yaml)).replace('\n', "\r\n");
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [windows.into_bytes(), utf16] {
            users.root.succeeds(&["module", "configure", name, &users.config(name, file)?]).await?;
        }
    }
    let months = users.config("ttl", "rules: [{prefix: /sessions/, ttl: 30M}]")?;
    users.root.fails(&["module", "configure", "ttl", &months], "`m` for minutes").await.map(drop)
}

pub async fn prefixes_outside_the_grants_are_rejected(users: &Users<'_>) -> Result<()> {
    for (name, place, yaml) in [
        (
            "policy",
            "rules[1].prefix",
            "rules: [{name: a, regex: a}, {name: b, prefix: /x/, regex: a}]",
        ),
        ("quota", "quotas[0].prefix", "quotas: [{prefix: /x/, max_keys: 1}]"),
        ("rate-limit", "writes[0].prefix", "writes: [{prefix: /x/, rate: 1}]"),
        (
            "ttl",
            "rules[0].prefix",
            "rules: [{prefix: /x/, ttl: 1s}, {prefix: /sessions/, ttl: 1s}]",
        ),
        ("audit", "publish", "publish: /x/"),
    ] {
        let (flag, error) =
            (users.config(name, yaml)?, format!("{place}: the prefix \"/x/\" is not"));
        users.root.fails(&["module", "configure", name, &flag], &error).await?;
        // The configuration that it has does not fit other grants.
        users
            .root
            .fails(&["module", "activate", name, "--grant=/y/"], "is not under a grant")
            .await?;
    }
    Ok(())
}

pub async fn schemas_come_from_files(users: &Users<'_>) -> Result<()> {
    let Users { root, app, directory } = users;
    let schemas = directory.join("schemas");
    fs::create_dir_all(schemas.join("types"))?;
    let service =
        json!({"$id": "service.json", "properties": {"port": {"$ref": "types/port.yaml"}}});
    fs::write(schemas.join("service.json"), format!("\u{feff}{service}"))?;
    fs::write(schemas.join("types/port.yaml"), "---\ntype: integer\n")?;
    fs::write(schemas.join("README.md"), "[ is no schema")?;
    app.succeeds(&["put", "/config/s/earlier", r#"{"port":"80"}"#]).await?;

    let rules = "rules: [{name: port, prefix: /config/s/, schema: schemas/service.json}]";
    let configure = ["module", "configure", "policy", &users.config("policy", rules)?];
    root.fails(&configure, "cannot load schemas/service.json").await?;
    root.succeeds(&[&configure[..], &["--include", &text(&schemas)]].concat()).await?;
    let printed = root.succeeds(&["module", "get", "policy", "--print-config"]).await?;
    users.configure("policy", &printed).await?;
    app.succeeds(&["put", "/config/s/new", r#"{"port":80}"#]).await?;
    app.fails(&["put", "/config/s/new", r#"{"port":"80"}"#], "at /port: ").await?;

    let report = app.module("query policy violations", json!({})).await?;
    let found = &report["violations"];
    ensure!(report["checked"] == 2 && found[1].is_null(), "{report}");
    ensure!(found[0]["key"] == "/config/s/earlier" && found[0]["rule"] == "port", "{report}");
    Ok(())
}
