//! Reads a time as people type it, and as `date`, Go and the server's log print it.

use chrono::{DateTime, NaiveDateTime, NaiveTime, Offset, SecondsFormat, TimeDelta, TimeZone, Utc};
use instar_archive::{Target, format_time};
use instar_config::parse_duration;

use crate::command_line::Invocation;
use crate::failure::Failure;

/// A longer name comes before one that it contains.
const UNITS: [(&str, &str); 6] =
    [("second", "s"), ("sec", "s"), ("minute", "m"), ("min", "m"), ("hour", "h"), ("day", "d")];
/// The forms of a time without its zone and weekday. `CLOCK` stands for each of `CLOCKS`.
const FORMS: [&str; 6] = [
    "%Y-%m-%d CLOCK",
    "%Y-%m-%dtCLOCK",
    "%Y/%m/%d CLOCK",
    "%b %d CLOCK %Y",
    "%d %b CLOCK %Y",
    "%d %b %Y CLOCK",
];
const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p"];
const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
/// The names of zones, by their offset in minutes. Some stand for several.
const ZONES: [(i32, &str); 20] = [
    (-600, "hst"),
    (-540, "akst"),
    (-480, "akdt pst"),
    (-420, "mst pdt"),
    (-360, "cst mdt"),
    (-300, "cdt est"),
    (-240, "edt"),
    (0, "gmt utc wet z"),
    (60, "bst cet ist west"),
    (120, "cest eet ist sast"),
    (180, "eest idt msk"),
    (300, "pkt"),
    (330, "ist"),
    (420, "wib"),
    (480, "awst cst hkt sgt"),
    (540, "jst kst"),
    (600, "aest"),
    (660, "aedt"),
    (720, "nzst"),
    (780, "nzdt"),
];

/// Reads a flag with a time. Unless that has a zone, says on stderr how it was read.
pub fn of_flag(invocation: &Invocation, flag: &str) -> Result<u64, Failure> {
    let (time_ms, reading) = parse(flag, &invocation.text(flag), &chrono::Local::now())?;
    if let Some(reading) = reading {
        eprintln!("{reading}");
    }
    Ok(time_ms)
}

/// The point in the flag `--NAME-rev` or `--NAME-time`, if one is given.
pub fn target(invocation: &Invocation, name: &str) -> Result<Option<Target>, Failure> {
    let (revision, time) = (format!("{name}-rev"), format!("{name}-time"));
    match (invocation.is_given(&revision), invocation.is_given(&time)) {
        (true, true) => {
            Err(Failure::arguments(format!("give only one of --{revision} and --{time}")))
        }
        (true, false) => {
            // Some commands have released the flag as signed.
            let signed = u64::try_from(invocation.integer(&revision)).unwrap_or(0);
            Ok(Some(Target::Revision(invocation.unsigned(&revision).max(signed))))
        }
        (false, true) => Ok(Some(Target::TimeMs(of_flag(invocation, &time)?))),
        (false, false) => Ok(None),
    }
}

/// Returns milliseconds since 1970. Unless the text has a zone, also says how it was read.
fn parse<Z: TimeZone>(
    flag: &str,
    text: &str,
    now: &DateTime<Z>,
) -> Result<(u64, Option<String>), Failure> {
    let invalid = |why: &str| Failure::arguments(format!("--{flag} {text:?} {why}"));
    let lower = text.trim().trim_matches('"').to_lowercase();
    let (rest, offsets) = split_zone(&lower);
    let (time, is_explicit) = if let Some(time) = since_1970(&lower) {
        (time.with_timezone(&now.timezone()), true)
    } else if let Some(time) = age(&lower).and_then(|age| now.clone().checked_sub_signed(age)) {
        (time, false)
    } else if let Some(local) = without_zone(&rest, now) {
        let here = now.timezone().from_local_datetime(&local);
        let is_here = |offset: &&i32| {
            let mut times = [here.clone().earliest(), here.clone().latest()].into_iter().flatten();
            times.any(|it| it.offset().fix().local_minus_utc() == **offset * 60)
        };
        let offset = match offsets[..] {
            [] => None,
            [only] => Some(only),
            _ => Some(*offsets.iter().find(is_here).ok_or_else(|| {
                invalid("has a name that several zones use: write the offset, as in +05:30")
            })?),
        };
        match offset {
            Some(offset) => {
                let utc = local.checked_sub_signed(TimeDelta::minutes(offset.into()));
                let utc = utc.ok_or_else(|| invalid("is out of range"))?;
                (now.timezone().from_utc_datetime(&utc), true)
            }
            None => {
                let why = "is skipped or repeated by a change of the clocks: add a zone";
                (here.single().ok_or_else(|| invalid(why))?, false)
            }
        }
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
        format!("--{flag} is read in this host's zone, as {local} ({}).", format_time(time_ms));
    Ok((time_ms, (!is_explicit).then_some(reading)))
}

/// Seconds, as from `date +%s`, or milliseconds. A shorter number is more likely a revision.
fn since_1970(text: &str) -> Option<DateTime<Utc>> {
    let text = text.trim_start_matches('@');
    match text.split('.').next()?.len() {
        10 => DateTime::parse_from_str(text, "%s%.f").ok().map(|time| time.to_utc()),
        13 => DateTime::from_timestamp_millis(text.parse().ok()?),
        _ => None,
    }
}

/// Removes the weekday, the zone and Go's monotonic reading. Also returns the zone's possible offsets.
fn split_zone(text: &str) -> (String, Vec<i32>) {
    let (mut rest, mut named, mut numeric) = (Vec::new(), Vec::new(), None);
    for word in text.split_whitespace() {
        // A zone may follow a clock without a space.
        let clock = if word.starts_with(['+', '-']) { Some(0) } else { word.find(':') };
        let zone = clock.and_then(|at| Some(at + word[at..].find(['+', '-', 'z'])?));
        let (word, zone) = word.split_at(zone.unwrap_or(word.len()));
        let is_named =
            |(_, names): &&(i32, &str)| names.split(' ').any(|it| it == word || it == zone);
        let offsets = Vec::from_iter(ZONES.iter().filter(is_named).map(|(offset, _)| *offset));
        let is_name = !offsets.is_empty() && zone.is_empty();
        named.extend(offsets);
        let offset = DateTime::parse_from_str(&format!("2000-01-01 00:00 {zone}"), "%F %R %#z");
        match offset {
            Ok(time) => numeric = Some(time.offset().local_minus_utc() / 60),
            Err(_) if !zone.is_empty() => return (text.to_owned(), Vec::new()),
            Err(_) => {}
        }
        let word = word.trim_end_matches(',');
        if !is_name && !word.is_empty() && !word.starts_with("m=") && !WEEKDAYS.contains(&word) {
            rest.push(word.replace(',', "."));
        }
    }
    (rest.join(" "), numeric.map_or(named, |offset| vec![offset]))
}

/// A date with a time, a date alone for its start, or a time of today.
fn without_zone<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Option<NaiveDateTime> {
    let midnight = format!("{text} 00:00");
    CLOCKS.into_iter().find_map(|clock| {
        let in_form = |text, form: &str| {
            NaiveDateTime::parse_from_str(text, &form.replace("CLOCK", clock)).ok()
        };
        let today = NaiveTime::parse_from_str(text, clock).map(|it| now.date_naive().and_time(it));
        let dated = FORMS.into_iter().find_map(|form| in_form(text, form));
        dated.or_else(|| in_form(&midnight, FORMS[0])).or(today.ok())
    })
}

/// `10m ago`, `1h30m ago`, `2 days ago`.
fn age(text: &str) -> Option<TimeDelta> {
    let mut text = text.strip_suffix("ago")?.to_owned();
    for (name, unit) in UNITS {
        text = text.replace(&format!("{name}s"), unit).replace(name, unit);
    }
    text.retain(|character| character != ' ');
    let nanoseconds = parse_duration(&text).ok()?;
    (nanoseconds >= 0).then_some(TimeDelta::nanoseconds(nanoseconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(String, Option<String>), String> {
        let now = DateTime::parse_from_rfc3339("2030-01-31T15:00:00+02:00").unwrap();
        let (time_ms, reading) = parse("to-time", text, &now).map_err(|failure| failure.message)?;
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
            "Thu Jan 31 12:05:00 UTC 2030",
            "Thu Jan 31 01:05:00 PM CET 2030",
            "Thu 31 Jan 2030 07:05:00 AM EST",
            "Thu 31 Jan 14:05:00 IST 2030",
            "Thu Jan 31 15:05:00 +03 2030",
            "Thu, 31 Jan 2030 17:35:00 +0530",
            "2030-01-31T12:05:00,000000001+00:00",
            "2030-01-31 06:05:00.000000001 -0600 CST m=+0.000123",
            "\"2030-01-31T13:05:00.000012+0100\"",
            "1896091500",
            "@1896091500.0",
            "1896091500000",
        ] {
            assert_eq!(read(text), Ok(("2030-01-31T12:05:00.000Z".to_owned(), None)), "{text}");
        }
    }

    #[test]
    fn other_times_are_echoed_with_the_assumed_zone() {
        for (text, expected) in [
            ("2030-01-31 14:05", "31T12:05:00.000"),
            ("2030-01-31T14:05:07.25", "31T12:05:07.250"),
            ("2030/01/31 14:05:07", "31T12:05:07.000"),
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
        assert!(read("4711").is_err() && read("Thu Jan 31 12:05:00 XYZ 2030").is_err());
        assert!(read("Thu Jan 31 01:05:00 CST 2030").unwrap_err().contains("write the offset"));
        assert!(read("15:01").unwrap_err().contains("in the future"));
        assert!(read("1969-12-31").unwrap_err().ends_with("before 1970"));
    }
}
