//! Judges a member's certificates by the expiry dates in its metrics.

use instar_doctor::Finding;

const METRIC: &str = "instar_certificate_expiry_timestamp_seconds{file=\"";
const DAY_S: i64 = 86_400;
/// The same as in the alert `InstarCertificateExpires`.
const WARNING_S: i64 = 14 * DAY_S;

/// One finding for each file that needs attention, or one for all. `now` is in seconds since 1970.
pub fn of_member(address: &str, metrics: &str, now: i64) -> Vec<Finding> {
    let files = Vec::from_iter(metrics.lines().filter_map(|line| {
        let (file, expiry) = line.strip_prefix(METRIC)?.rsplit_once("\"} ")?;
        Some((file, expiry.parse::<i64>().ok()?))
    }));
    let problem = |&(file, expiry): &(&str, i64)| {
        let state = match expiry - now {
            _ if expiry == 0 => "cannot be read".to_owned(),
            ..=0 => "has expired".to_owned(),
            left @ ..DAY_S => format!("expires in {} minutes", left / 60),
            left @ ..WARNING_S => format!("expires in {} days", left / DAY_S),
            _ => return None,
        };
        Some(Finding::Problem(
            format!("{address}: the certificate {file} {state}"),
            "replace the file before you restart any member: open connections keep working, but new \
             ones need a valid certificate",
        ))
    };
    let mut found = Vec::from_iter(files.iter().filter_map(problem));
    if let (true, Some(first)) = (found.is_empty(), files.iter().map(|it| it.1).min()) {
        let days = (first - now) / DAY_S;
        found.push(Finding::Ok(format!("{address}: its certificates are valid for {days} days")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_unreadable_or_nearly_expired_file_is_a_problem() {
        let now = 100 * DAY_S;
        for (expiry, expected) in [
            (0, "a: the certificate p.crt cannot be read"),
            (now - 1, "a: the certificate p.crt has expired"),
            (now + 600, "a: the certificate p.crt expires in 10 minutes"),
            (now + 13 * DAY_S, "a: the certificate p.crt expires in 13 days"),
            (now + 14 * DAY_S, "a: its certificates are valid for 14 days"),
        ] {
            let found = of_member("a", &format!("{METRIC}p.crt\"}} {expiry}\n"), now);
            let [Finding::Problem(text, _) | Finding::Ok(text)] = &found[..] else {
                panic!("{found:?}")
            };
            assert_eq!((&**text, found[0].is_problem()), (expected, !expected.contains("valid")));
        }
        assert!(of_member("a", "", now).is_empty());
    }
}
