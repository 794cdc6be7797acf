//! Tests of the flags and variables beside a configuration file, and of the settings that are unsafe.

use super::*;

const TLS: &str = "listen-client-urls: https://127.0.0.1:1\ncert-file: c\nkey-file: k\n";

fn beside(
    file: &str,
    has_data: bool,
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> Result<Invocation, ConfigError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.yaml");
    std::fs::write(&path, format!("data-dir: {}\n{file}", directory.path().display())).unwrap();
    if has_data {
        std::fs::create_dir(directory.path().join("member")).unwrap();
        std::fs::write(directory.path().join("member/identity"), "").unwrap();
    }
    read(&[&["--config-file", path.to_str().unwrap()], arguments].concat(), environment)
}

#[test]
fn own_flags_apply_and_win_over_the_file() {
    let file = "zone: file\narchive-unencrypted: true\nname: file";
    let variables = [("ETCD_AUTO_FINALIZE_DELAY", "never"), ("ETCD_SNAPSHOT_COUNT", "invalid")];
    let config = served(beside(
        file,
        false,
        &["--zone=flag", "--archive-url=/a", "--name=flag"],
        &variables,
    ));
    assert_eq!((&*config.placement.zone, &*config.name), ("flag", "file"));
    assert!(config.archive.is_some() && config.auto_finalise_delay.is_none());
    assert_eq!(
        served(beside(file, false, &["--zone=", "--archive-url=/a"], &[])).placement.zone,
        "file"
    );
}

#[test]
fn unsafe_setting_stops_only_a_member_without_data() {
    let verified = format!("{TLS}trusted-ca-file: ca");
    let unverified = format!("{TLS}client-cert-auth: true");
    for (file, flag, is_unsafe) in [
        ("", "--cert-file=c", true),
        ("", "--auto-tls", true),
        ("", "--auth-token=jwt,sign-method=HS256,priv-key=k", true),
        ("", "--archive-url=/a", true),
        ("cert-file: c\nkey-file: k", "--cert-file=c", true),
        (TLS, "--client-cert-auth", true),
        (TLS, "--peer-trusted-ca-file=ca", true),
        (&verified, "--client-crl-file=list", true),
        (&verified, "--client-cert-allowed-hostname=a", true),
        (&unverified, "--name=a", true),
        ("peer-client-cert-auth: true", "--name=a", true),
        (TLS, "--cert-file=other", false),
        (TLS, "--tls-min-version=TLS1.3", false),
        (&verified, "--client-cert-auth", false),
        ("", "--client-cert-auth=false", false),
        ("", "--cert-file=", false),
        ("", "--auth-token=simple", false),
        ("", "--host-whitelist=*", false),
    ] {
        let (name, value) = flag[2..].split_once('=').unwrap_or((&flag[2..], "true"));
        let variable = flags::find(name).unwrap().environment_variable();
        for (arguments, environment) in [(&[flag][..], &[][..]), (&[], &[(&*variable, value)])] {
            let new = beside(file, false, arguments, environment);
            assert_eq!(new.is_err(), is_unsafe, "{flag} beside {file:?}: {new:?}");
            let old = served(beside(file, true, arguments, environment));
            assert_eq!(
                old.unsafe_settings().count(),
                usize::from(is_unsafe),
                "{flag} beside {file:?}"
            );
        }
    }
}

#[test]
fn invalid_own_flag_does_not_silence_the_others() {
    let arguments = ["--archive-url=/a", "--auto-finalise-delay=never"];
    let config = served(beside("", true, &arguments, &[("ETCD_CACHE_BYTES", "many")]));
    assert_eq!((config.auto_finalise_delay, config.unsafe_settings().count()), (None, 2));
}
