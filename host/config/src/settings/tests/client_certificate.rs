//! Tests of `--client-cert-file` and `--client-key-file`.

use super::*;

#[test]
fn client_certificate_is_read_from_flags_and_file() {
    let expected = Some(CertificateFiles { cert: "c".into(), key: "k".into() });
    let text = "client-transport-security: {client-cert-file: c, client-key-file: k}";
    let from_flags = config(&["--client-cert-file=c", "--client-key-file=k"]);
    assert_eq!(from_flags.notices, []);
    for Config { security, .. } in [from_flags, served(from_file(text))] {
        assert_eq!(security.clients.client_certificate, expected);
        assert_eq!(security.peers.client_certificate, None);
    }
}

#[test]
fn half_a_client_certificate_is_ignored_with_a_warning() {
    for flag in ["client-cert-file", "client-key-file"] {
        let found = config(&["--cert-file=c", "--key-file=k", &format!("--{flag}=x")]);
        let reason = "give both --client-cert-file and --client-key-file";
        assert!(found.notices.contains(&Notice::WithoutEffect { flag, reason }), "{flag}");
        assert_eq!(found.security.clients.client_certificate, None);
    }
}
