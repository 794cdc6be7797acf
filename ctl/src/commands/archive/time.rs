//! Reads a time as people type it.

use chrono::{DateTime, NaiveDateTime, NaiveTime, SecondsFormat, TimeDelta, TimeZone, Utc};
use instar_archive::format_time;
use instar_config::parse_duration;

use crate::failure::Failure;

/// A longer name comes before one that it contains.
const UNITS: [(&str, &str); 5] =
    [("second", "s"), ("sec", "s"), ("minute", "m"), ("min", "m"), ("hour", "h")];
const CLOCKS: [&str; 2] = ["%H:%M:%S%.f", "%H:%M"];

/// Returns milliseconds since 1970. Unless the text has a zone, also says how it was read.
pub fn parse<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Result<(u64, Option<String>), Failure> {
    let invalid = |why: &str| Failure::arguments(format!("--to-time {text:?} {why}"));
    let lower = text.trim().to_lowercase();
    let (time, is_explicit) = if let Some(time) = with_zone(&lower) {
        (time.with_timezone(&now.timezone()), true)
    } else if let Some(time) = age(&lower).and_then(|age| now.clone().checked_sub_signed(age)) {
        (time, false)
    } else if let Some(local) = without_zone(&lower, now) {
        let time = now.timezone().from_local_datetime(&local).single();
        (
            time.ok_or_else(|| {
                invalid("is skipped or repeated by a change of the clocks: add a zone")
            })?,
            false,
        )
    } else {
        return Err(invalid("is not a time").with_hint(
            "write '2030-01-31 14:05', '14:05:30', '2030-01-31T14:05:00+01:00' or '10m ago'",
        ));
    };
    let time_ms = u64::try_from(time.timestamp_millis()).map_err(|_| invalid("is before 1970"))?;
    let local = time.to_rfc3339_opts(SecondsFormat::Millis, false);
    if time > *now {
        return Err(invalid(&format!("is in the future: it is read as {local}")));
    }
    let reading =
        format!("--to-time is read in this host's zone, as {local} ({}).", format_time(time_ms));
    Ok((time_ms, (!is_explicit).then_some(reading)))
}

fn with_zone(text: &str) -> Option<DateTime<Utc>> {
    let utc = ["z", "utc", "gmt"].iter().find_map(|name| text.strip_suffix(name));
    let text =
        utc.map_or(text.to_owned(), |time| format!("{}+00", time.trim_end())).replace('t', " ");
    let parse = |clock| DateTime::parse_from_str(&text, &format!("%Y-%m-%d {clock} %#z")).ok();
    CLOCKS.into_iter().find_map(parse).map(|time| time.to_utc())
}

/// A date with a time, a date alone for its start, or a time of today.
fn without_zone<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Option<NaiveDateTime> {
    let midnight = format!("{text} 00:00");
    let text = text.replace('t', " ");
    CLOCKS.into_iter().find_map(|clock| {
        let of_date = |text| NaiveDateTime::parse_from_str(text, &format!("%Y-%m-%d {clock}")).ok();
        let today = NaiveTime::parse_from_str(&text, clock).map(|it| now.date_naive().and_time(it));
        of_date(&text).or_else(|| of_date(&midnight)).or(today.ok())
    })
}

/// `10m ago`, `1h30m ago`, `2 days ago`.
fn age(text: &str) -> Option<TimeDelta> {
    let mut text = text.strip_suffix("ago")?.replace("days", "d").replace("day", "d");
    for (name, unit) in UNITS {
        text = text.replace(&format!("{name}s"), unit).replace(name, unit);
    }
    text.retain(|character| character != ' ');
    let (days, rest) = text.split_once('d').unwrap_or(("0", &text));
    let rest =
        if rest.is_empty() && text.ends_with('d') { 0 } else { parse_duration(rest).ok()? };
    let days = TimeDelta::try_days(days.parse::<u32>().ok()?.into())?;
    if rest < 0 {
        return None;
    }
    days.checked_add(&TimeDelta::nanoseconds(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(String, Option<String>), String> {
        let now = DateTime::parse_from_rfc3339("2030-01-31T15:00:00+02:00").unwrap();
        let (time_ms, reading) = parse(text, &now).map_err(|failure| failure.message)?;
        Ok((format_time(time_ms), reading))
    }

    #[test]
    fn times_with_a_zone_are_taken_as_they_are() {
        for text in [
            "2030-01-31T12:05:00Z",
            "2030-01-31T12:05:00.000z",
            "2030-01-31 13:05:00+01:00",
            " 2030-01-31 07:05 -0500",
            "2030-01-31 12:05 UTC",
        ] {
            assert_eq!(read(text), Ok(("2030-01-31T12:05:00.000Z".to_owned(), None)), "{text}");
        }
    }

    #[test]
    fn other_times_are_echoed_with_the_assumed_zone() {
        for (text, expected) in [
            ("2030-01-31 14:05", "31T12:05:00.000"),
            ("2030-01-31T14:05:07.25", "31T12:05:07.250"),
            ("14:05:30", "31T12:05:30.000"),
            ("2030-01-31", "30T22:00:00.000"),
            ("10m ago", "31T12:50:00.000"),
            ("1 Hour 30 minutes ago", "31T11:30:00.000"),
            ("90 secs ago", "31T12:58:30.000"),
            ("2 days ago", "29T13:00:00.000"),
            ("1d2h ago", "30T11:00:00.000"),
        ] {
            let (time, reading) = read(text).unwrap();
            assert_eq!(time, format!("2030-01-{expected}Z"), "{text}");
            assert!(
                reading.is_some_and(|it| it.contains("+02:00") && it.contains(&time)),
                "{text}"
            );
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in
            ["", "ago", "10 ago", "10m", "-5m ago", "3 months ago", "31.01.2030", "2030-02-30"]
        {
            assert!(read(text).unwrap_err().ends_with("is not a time"), "{text}");
        }
        assert!(read("15:01").unwrap_err().contains("in the future"));
        assert!(read("1969-12-31").unwrap_err().ends_with("before 1970"));
    }
}
