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
fn half_a_client_certificate_is_an_error_only_with_tls() {
    for flag in ["client-cert-file", "client-key-file"] {
        let half = format!("--{flag}=x");
        let (message, _) = rejection(&["--cert-file=c", "--key-file=k", &half]);
        let reason = "give both --client-cert-file and --client-key-file";
        assert!(message.ends_with(reason), "{message}");
        assert_eq!(config(&[&half]).notices, [Notice::WithoutEffect { flag, reason }]);
    }
}
