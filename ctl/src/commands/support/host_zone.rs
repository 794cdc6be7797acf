//! Checks that the chrono crate has understood the `TZ` variable. Otherwise chrono silently falls
//! back to the system's time zone or UTC.

use std::path::Path;

use chrono::{DateTime, Local, TimeDelta};

/// Where chrono looks for a zone's file.
const DIRECTORIES: [&str; 4] =
    ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo", "/usr/share/lib/zoneinfo"];
/// These also work on a host without the tz database.
const UTC_NAMES: [&str; 5] = ["", "utc", "gmt", "etc/utc", "etc/gmt"];

/// The value of `TZ`, if local times are not in that zone.
pub fn unknown_tz(now: DateTime<Local>) -> Option<String> {
    let tz = std::env::var_os("TZ")?.to_string_lossy().into_owned();
    let offset = |week: i64| (now + TimeDelta::weeks(week)).offset().local_minus_utc();
    if is_in_effect(&tz, &Vec::from_iter((0..52).map(offset))) { None } else { Some(tz) }
}

/// `offsets` are those of local times throughout a year, in seconds east of UTC.
fn is_in_effect(tz: &str, offsets: &[i32]) -> bool {
    let name = tz.strip_prefix(':').unwrap_or(tz);
    let has_file = |directory: &&str| {
        std::fs::read(Path::new(directory).join(name)).is_ok_and(|it| it.starts_with(b"TZif"))
    };
    if ["localtime", "/etc/localtime"].contains(&name) || DIRECTORIES.iter().any(has_file) {
        return true;
    }
    let is_always = |offset: i32| offsets.iter().all(|it| *it == offset);
    match split_rule(name.trim()) {
        Some((standard, "")) => is_always(standard),
        Some((standard, _)) => offsets.contains(&standard) && !is_always(standard),
        None => UTC_NAMES.contains(&name.to_lowercase().as_str()) && is_always(0),
    }
}

/// The standard offset of a POSIX rule such as `CET-1CEST,M3.5.0,M10.5.0/3`, and its part on summer time.
fn split_rule(rule: &str) -> Option<(i32, &str)> {
    let after_name = match rule.split_once('>') {
        Some((name, rest)) if name.starts_with('<') => rest,
        _ => rule.trim_start_matches(|it: char| it.is_ascii_alphabetic()),
    };
    let unsigned = after_name.trim_start_matches(['+', '-']);
    let summer = unsigned.trim_start_matches(|it: char| it.is_ascii_digit() || it == ':');
    let mut seconds = 0;
    for (part, unit) in unsigned.strip_suffix(summer)?.split(':').zip([3600, 60, 1]) {
        seconds += i32::from(part.parse::<u8>().ok()?) * unit;
    }
    Some((if after_name.starts_with('-') { seconds } else { -seconds }, summer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallback_to_another_zone_is_noticed() {
        for tz in
            ["Europe/Berln", ":Europe/Berln", "Europe", "CEST", "+02:00", "CET-1CEST", "GMT0BST,M3"]
        {
            assert!(!is_in_effect(tz, &[0, 0]), "{tz}");
        }
        for tz in ["", "UTC", "utc", "UTC0", ":/etc/localtime"] {
            assert!(is_in_effect(tz, &[0, 0]), "{tz}");
        }
        assert!(is_in_effect("CET-1CEST,M3.5.0,M10.5.0/3", &[3600, 7200]));
        assert!(is_in_effect("<+0530>-5:30", &[19_800, 19_800]));
        assert!(is_in_effect("EST5", &[-18_000, -18_000]));
    }
}
