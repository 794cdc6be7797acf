//! Finds etcd's flags, and how to reach its member.

use std::path::Path;

use instar_config::{ClientTls, Config, OwnCertificate};
use instar_etcd::rehearsal::EtcdFlags;
use instar_net::discovery::Tls;
use serde_json::Value;

use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::settings::Settings;

const USAGE: &str =
    "rehearse needs etcd's flags after `--`, its configuration file, or its Pod manifest";

pub fn read(invocation: &Invocation) -> Result<EtcdFlags, Failure> {
    let mut flags = match &invocation.arguments[..] {
        [file] if !file.starts_with('-') && !is_program(file) => {
            let text = std::fs::read_to_string(file);
            of_file(
                file,
                &text.map_err(|error| Failure::arguments(go::path_error("open", file, &error)))?,
            )?
        }
        words => {
            let all = std::env::vars_os().filter_map(|(name, value)| {
                Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
            });
            let variables = all.filter(|(name, _)| name.starts_with("ETCD_")).collect();
            EtcdFlags { arguments: without_program(words), variables, data_dir: None }
        }
    };
    if invocation.arguments.is_empty() && flags.variables.is_empty() {
        return Err(Failure::arguments(USAGE));
    }
    if invocation.is_given("data-dir") {
        flags.data_dir = Some(invocation.text("data-dir").into());
    }
    Ok(flags)
}

fn is_program(word: &str) -> bool {
    !word.starts_with('-') && Path::new(word).ends_with("etcd")
}

fn without_program(words: &[String]) -> Vec<String> {
    words.iter().skip_while(|word| is_program(word)).cloned().collect()
}

fn of_file(path: &str, text: &str) -> Result<EtcdFlags, Failure> {
    // The server's own parser reports what is wrong with any other file.
    let manifest = serde_saphyr::from_str::<Value>(text).unwrap_or_default();
    if manifest["kind"].is_null() {
        return Ok(EtcdFlags {
            arguments: vec![format!("--config-file={path}")],
            ..EtcdFlags::default()
        });
    }
    let unusable = |why: &str| {
        Failure::arguments(format!("{path} {why}"))
            .with_hint("pass the flags of the running process after `--`")
    };
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let literal = |value: &Value| match value.as_str() {
        Some(text) if !text.contains("$(") => Ok(text.to_owned()),
        _ => Err(unusable("has a value that only the kubelet knows")),
    };
    let runs_etcd = |container: &Value| container["command"][0].as_str().is_some_and(is_program);
    let container = list(&manifest["spec"]["containers"]).into_iter().find(runs_etcd);
    let container = container.ok_or_else(|| unusable("is not a Pod whose command is etcd"))?;
    let on_host = |word: String| host_path(&manifest, &container, &word).unwrap_or(word);
    let mut flags = EtcdFlags::default();
    for word in list(&container["command"]).iter().skip(1).chain(&list(&container["args"])) {
        flags.arguments.push(on_host(literal(word)?));
    }
    if !container["envFrom"].is_null() {
        return Err(unusable("has variables that only the kubelet knows"));
    }
    for variable in list(&container["env"]) {
        let name = literal(&variable["name"])?;
        if name.starts_with("ETCD_") {
            flags.variables.push((name, on_host(literal(&variable["value"])?)));
        }
    }
    Ok(flags)
}

/// Translates a path in the container, or a flag with such a value.
fn host_path(pod: &Value, container: &Value, word: &str) -> Option<String> {
    let (flag, path) = word.split_at(word.find('=').map_or(0, |at| at + 1));
    let mounts = container["volumeMounts"].as_array()?.iter();
    let below = |mount: &Value| Path::new(path).strip_prefix(mount["mountPath"].as_str()?).ok();
    let mounts = mounts.filter_map(|mount| Some((mount, below(mount)?)));
    let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.as_os_str().len())?;
    let volume =
        pod["spec"]["volumes"].as_array()?.iter().find(|it| it["name"] == mount["name"])?;
    let mut path = Path::new(volume["hostPath"]["path"].as_str()?).to_owned();
    path.extend(rest);
    Some(format!("{flag}{}", path.display()))
}

/// Unless the operator gives others, uses the member's advertised URL and its own certificate.
pub fn connect_to_member(
    invocation: &Invocation,
    config: &Config,
    settings: &mut Settings,
) -> Result<(), Failure> {
    if !invocation.is_given("endpoints") {
        settings.endpoints =
            config.advertise_client_urls.iter().take(1).map(ToString::to_string).collect();
    }
    let [endpoint] = &settings.endpoints[..] else {
        return Err(Failure::arguments("--endpoints must name only the member on this host"));
    };
    let security = &config.security.clients;
    if settings.tls.is_none()
        && settings.is_secure(endpoint)
        && let OwnCertificate::Files(own) = &security.certificate
    {
        let files = security.client_certificate.as_ref().unwrap_or(own);
        let text = |path: &Path| path.display().to_string();
        settings.tls = Tls::read(&ClientTls {
            cert: text(&files.cert),
            key: text(&files.key),
            cacert: security.trusted_ca_file.as_deref().map(text).unwrap_or_default(),
            ..ClientTls::default()
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_gives_flags_and_variables_unless_the_kubelet_computes_them() {
        let pod = |container: &str| {
            of_file(
                "f",
                &format!(
                    "{{kind: Pod, spec: {{volumes: [{{name: v, hostPath: {{path: /host}}}}], containers: [{container}]}}}}"
                ),
            )
        };
        let flags = pod("{command: [/bin/etcd, --name=a], args: [--data-dir, /x/etcd], volumeMounts: [{name: v, mountPath: /x}], env: [{name: ETCD_A, value: b}]}").unwrap();
        assert_eq!(flags.arguments, ["--name=a", "--data-dir", "/host/etcd"]);
        assert_eq!(flags.variables, [("ETCD_A".to_owned(), "b".to_owned())]);
        for unusable in [
            "{command: [sh, -c, etcd]}",
            "{command: [etcd, '--name=$(POD)']}",
            "{command: [etcd], env: [{name: ETCD_NAME, valueFrom: {}}]}",
        ] {
            assert!(pod(unusable).is_err(), "{unusable}");
        }
        assert_eq!(of_file("f", "name: a").unwrap().arguments, ["--config-file=f"]);
    }
}
