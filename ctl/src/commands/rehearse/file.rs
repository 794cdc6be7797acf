//! Reads etcd's flags from a file of environment variables, or from YAML: a Pod manifest, which says
//! so in its `kind`, or etcd's configuration file.
//!
//! Invariant: an ambiguous file is an error. It is never treated as if etcd ran with its default flags.

use std::path::{Path, PathBuf};

use instar_config::ConfigError;
use instar_etcd::rehearsal::{EtcdFlags, Paths};
use serde_json::Value;

use crate::commands::local_etcd::process::is_etcd;
use crate::failure::Failure;
use crate::go;

const USE_THE_PROCESS: &str = "omit the file, so that the settings come from the running etcd";

pub fn read_yaml(path: &str) -> Result<EtcdFlags, Failure> {
    let hint = format!("name a file of ETCD_ variables with --env-file, or {USE_THE_PROCESS}");
    parse(path, &text(path)?).map_err(|why| Failure::error(format!("{path} {why}")).with_hint(hint))
}

pub fn read_variables(path: &str) -> Result<EtcdFlags, Failure> {
    of_variables(&text(path)?)
        .map_err(|why| Failure::error(format!("{path} {why}")).with_hint(USE_THE_PROCESS))
}

fn text(path: &str) -> Result<String, Failure> {
    let text = std::fs::read_to_string(path);
    let text = text.map_err(|error| Failure::error(go::path_error("open", path, &error)))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// An error continues a sentence that begins with the path.
fn parse(path: &str, text: &str) -> Result<EtcdFlags, String> {
    let documents = serde_saphyr::from_multiple::<Value>(text);
    if let Ok(documents) = &documents
        && documents.iter().any(|it| !it["kind"].is_null())
    {
        return of_manifest(documents);
    }
    // The server's parser accepts more, as etcd's does.
    let flags =
        EtcdFlags { arguments: vec![format!("--config-file={path}")], ..Default::default() };
    let first_line = |error: &dyn ToString| error.to_string().lines().take(1).collect::<String>();
    match (flags.settings(), documents) {
        (Ok(settings), _) if !settings.is_empty() => Ok(flags),
        (Ok(_), Err(error)) => Err(format!("is invalid YAML: {}", first_line(&error))),
        (Ok(_), Ok(_)) => Err("has none of etcd's settings".to_owned()),
        (Err(ConfigError::File { reason, .. }), _) => {
            Err(format!("cannot be read as a configuration file: {reason}"))
        }
        (Err(_), _) => Ok(flags),
    }
}

/// Debian's unit appends this variable to the command.
const ARGUMENTS: &str = "DAEMON_ARGS";

fn of_variables(text: &str) -> Result<EtcdFlags, String> {
    let is_setting = |text: &str| text.starts_with("ETCD_") || text.starts_with(ARGUMENTS);
    let mut assignments = String::new();
    // systemd skips the lines of an INI file's sections and comments.
    for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.starts_with(['[', ';'])) {
        if is_setting(line.trim_start().trim_start_matches("export ")) && line.contains(['$', '`'])
        {
            return Err(format!(
                "has a value on line {number} that a shell and systemd read differently"
            ));
        }
        assignments.extend([line, "\n"]);
    }
    let mut flags = EtcdFlags::default();
    for assignment in dotenvy::from_read_iter(assignments.as_bytes()) {
        let (name, value) =
            assignment.map_err(|error| format!("is not a file of variables: {error}"))?;
        if name == ARGUMENTS {
            flags.arguments = value.split_whitespace().map(str::to_owned).collect();
        } else if is_setting(&name) {
            flags.variables.retain(|(earlier, _)| *earlier != name);
            flags.variables.push((name, value));
        }
    }
    if flags.arguments.is_empty() && flags.variables.is_empty() {
        return Err("has none of etcd's settings".to_owned());
    }
    Ok(flags)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn of_manifest(documents: &[Value]) -> Result<EtcdFlags, String> {
    let literal = |value: &Value| match value.as_str() {
        Some(text) if !text.contains("$(") => Ok(text.to_owned()),
        _ => Err("has a value that only the kubelet knows".to_owned()),
    };
    let runs_etcd = |it: &Value| it["command"][0].as_str().is_some_and(|it| is_etcd(it.as_ref()));
    let containers = documents
        .iter()
        .flat_map(|pod| list(&pod["spec"]["containers"]).iter().map(move |it| (pod, it)));
    let [(pod, container)] = Vec::from_iter(containers.filter(|(_, it)| runs_etcd(it)))[..] else {
        return Err("does not have exactly one Pod whose command is etcd".to_owned());
    };
    let mut flags = EtcdFlags { paths: volumes(pod, container)?, ..EtcdFlags::default() };
    for word in list(&container["command"]).iter().skip(1).chain(list(&container["args"])) {
        flags.arguments.push(literal(word)?);
    }
    if !container["envFrom"].is_null() {
        return Err("has variables that only the kubelet knows".to_owned());
    }
    for variable in list(&container["env"]) {
        let name = literal(&variable["name"])?;
        if name.starts_with("ETCD_") {
            flags.variables.push((name, literal(&variable["value"])?));
        }
    }
    Ok(flags)
}

/// Only a `hostPath` volume has a known place on the host.
fn volumes(pod: &Value, container: &Value) -> Result<Paths, String> {
    let mut volumes = Vec::new();
    for mount in list(&container["volumeMounts"]) {
        if !mount["subPathExpr"].is_null() {
            return Err("has a mount that only the kubelet knows".to_owned());
        }
        let volume = list(&pod["spec"]["volumes"]).iter().find(|it| it["name"] == mount["name"]);
        let host = volume.and_then(|it| it["hostPath"]["path"].as_str());
        if let (Some(inner), Some(host)) = (mount["mountPath"].as_str(), host) {
            let below = mount["subPath"].as_str().unwrap_or_default();
            volumes.push((PathBuf::from(inner), Path::new(host).join(below)));
        }
    }
    Ok(Paths::Volumes(volumes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(file: &tempfile::NamedTempFile, text: &str) -> Result<EtcdFlags, String> {
        std::fs::write(file, text).unwrap();
        parse(&file.path().to_string_lossy(), text)
    }

    fn pod(container: &str) -> String {
        let volumes = "[{name: v, hostPath: {path: /host}}]";
        format!("kind: Pod\nspec: {{volumes: {volumes}, containers: [{container}]}}\n")
    }

    #[test]
    fn each_form_gives_the_name_and_the_data_directory_on_the_host() {
        let mounted = |mount: &str, directory: &str| {
            pod(&format!(
                "{{command: [/bin/etcd], args: [--data-dir, {directory}], \
                 volumeMounts: [{{name: v, {mount}}}], env: [{{name: ETCD_NAME, value: a}}]}}"
            ))
        };
        let plain = mounted("mountPath: /x", "/x/etcd");
        for text in [
            "name: a\ndata-dir: /host/etcd",
            &plain,
            &format!("{plain}---\n"),
            &format!("kind: Service\n---\n{plain}"),
            &mounted("mountPath: /x, subPath: etcd", "/x"),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let config = of(&file, text).unwrap().config().unwrap().unwrap();
            assert_eq!((&*config.name, &*config.data_dir), ("a", "/host/etcd".as_ref()), "{text}");
        }
    }

    #[test]
    fn variables_are_read_as_systemd_reads_them_or_refused() {
        for text in [
            "# A comment\nETCD_NAME=b\nexport ETCD_NAME='a'\nPS1=$x\nETCD_DATA_DIR=\"/host/etcd\"",
            "[member]\r\nETCD_NAME=a\r\n; A comment\r\nDAEMON_ARGS=\"--data-dir /host/etcd\"\r\n",
        ] {
            let config = of_variables(text).unwrap().config().unwrap().unwrap();
            assert_eq!((&*config.name, &*config.data_dir), ("a", "/host/etcd".as_ref()), "{text}");
        }
        for (text, cause) in [
            ("OTHER=1", "none of etcd's settings"),
            ("A=1\nETCD_NAME=$HOSTNAME", "line 2"),
            ("name: a", "name: a"),
        ] {
            let error = of_variables(text).err().unwrap_or_default();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn file_that_is_not_understood_is_an_error() {
        let plain = pod("{command: [etcd]}");
        for (text, cause) in [
            ("", "none of etcd's settings"),
            ("ETCD_NAME=a", "configuration file"),
            ("services: {etcd: {command: etcd}}", "none of etcd's settings"),
            ("[Service]\nExecStart=/usr/bin/etcd", "configuration file"),
            (&format!("kind: Pod\n{plain}"), "invalid YAML"),
            (&format!("{plain}---\n{plain}"), "exactly one Pod"),
            (&pod("{command: [sh, -c, etcd]}"), "exactly one Pod"),
            (&pod("{command: [etcd, '--name=$(POD)']}"), "only the kubelet"),
            (
                &pod("{command: [etcd], env: [{name: ETCD_NAME, valueFrom: {}}]}"),
                "only the kubelet",
            ),
        ] {
            let error =
                of(&tempfile::NamedTempFile::new().unwrap(), text).err().unwrap_or_default();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
