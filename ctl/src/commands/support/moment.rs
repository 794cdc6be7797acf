//! Reads a time as people type it, and as `date`, Go and the server's log print it.

use instar_archive::{Target, format_time};
use jiff::civil::{DateTime, Time};
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp, ZonedDateTime};

use crate::command_line::Invocation;
use crate::failure::Failure;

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
/// syslog's form, after the year that it lacks.
const FORM_WITHOUT_YEAR: &str = "%Y %b %d CLOCK";
/// The names of zones in the tz database, by their offset in minutes. Some stand for several.
const ZONES: [(i32, &str); 26] = [
    (-660, "sst"),
    (-600, "hst"),
    (-540, "akst hdt"),
    (-480, "akdt pst"),
    (-420, "mst pdt"),
    (-360, "cst mdt"),
    (-300, "cdt cst est"),
    (-240, "ast cdt edt"),
    (-210, "nst"),
    (-180, "adt"),
    (-150, "ndt"),
    (0, "gmt utc wet z"),
    (60, "bst cet ist met wat west"),
    (120, "cat cest eet ist mest sast"),
    (180, "eat eest idt msk"),
    (300, "pkt"),
    (330, "ist"),
    (420, "wib"),
    (480, "awst cst hkt pst sgt wita"),
    (540, "jst kst wit"),
    (570, "acst"),
    (600, "aest chst"),
    (630, "acdt"),
    (660, "aedt"),
    (720, "nzst"),
    (780, "nzdt"),
];

/// Reads a flag with a time, and says on stderr how it was read.
pub fn of_flag(invocation: &Invocation, flag: &str) -> Result<u64, Failure> {
    let text = invocation.text(flag);
    let zone = TimeZone::try_system();
    // A host that sets no zone at all uses UTC.
    if let (Err(_), Some(tz)) = (&zone, std::env::var_os("TZ"))
        && needs_host_zone(&text)
    {
        let message =
            format!("cannot read --{flag} {text:?}: this host does not know the zone TZ={tz:?}");
        let hint =
            "set TZ to a name in /usr/share/zoneinfo, or add an offset such as +01:00 to the time";
        return Err(Failure::arguments(message).with_hint(hint));
    }
    let (time_ms, reading) =
        parse(flag, &text, &Timestamp::now().to_zoned_datetime(zone.unwrap_or(TimeZone::UTC)))?;
    err_line!("{reading}");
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

fn normalised(text: &str) -> String {
    text.trim().trim_matches('"').to_lowercase()
}

/// Whether the text has no zone, or a name that several zones use.
fn needs_host_zone(text: &str) -> bool {
    let lower = normalised(text);
    since_1970(&lower).is_none() && age(&lower).is_none() && split_zone(&lower).1.len() != 1
}

/// Returns milliseconds since 1970, and a sentence that says how the text was read.
fn parse(flag: &str, text: &str, now: &ZonedDateTime) -> Result<(u64, String), Failure> {
    let invalid = |why: &str| Failure::arguments(format!("--{flag} {text:?} {why}"));
    let not_a_time = || {
        let hint = "write '2030-01-31 14:05', '14:05:30', '2030-01-31T14:05:00+01:00' or '10m ago'";
        invalid("is not a time").with_hint(hint)
    };
    let lower = normalised(text);
    let (rest, offsets) = split_zone(&lower);
    let in_zone = |offset: &Offset| {
        let local = without_zone(&rest, offset.to_datetime(now.timestamp()))?;
        local.to_zoned_datetime(offset.to_time_zone()).ok()
    };
    let candidates = Vec::from_iter(offsets.iter().filter_map(in_zone));
    let host = now.time_zone();
    let time = if let Some(time) = since_1970(&lower) {
        time.to_zoned_datetime(host.clone())
    } else if let Some(time) = age(&lower).and_then(|age| now.checked_add(age).ok()) {
        time
    } else if offsets.is_empty() {
        let local = without_zone(&rest, now.datetime()).ok_or_else(not_a_time)?;
        let why = "is skipped or repeated when the clocks change, as for daylight saving time: add \
            a zone";
        host.to_ambiguous_zoned_datetime(local).unambiguous().map_err(|_| invalid(why))?
    } else {
        let is_here = |it: &&ZonedDateTime| host.to_offset(it.timestamp()) == it.offset();
        match (&candidates[..], candidates.iter().find(is_here)) {
            ([], _) => return Err(not_a_time()),
            ([only], _) | (_, Some(only)) => only.clone(),
            (_, None) => {
                let offsets = candidates.iter().map(|it| it.strftime("%:z").to_string());
                let offsets = Vec::from_iter(offsets).join(" or ");
                return Err(invalid(&format!(
                    "has a name that several zones use: write the offset, {offsets}"
                )));
            }
        }
    };
    let time_ms = time.timestamp().as_millisecond();
    let time_ms = u64::try_from(time_ms).map_err(|_| invalid("is before 1970"))?;
    let local = time.strftime("%Y-%m-%dT%H:%M:%S%.3f%:z");
    if time > *now {
        return Err(invalid(&format!("is in the future: it is read as {local}")));
    }
    let zone = if offsets.is_empty() { " in this host's zone," } else { "" };
    Ok((time_ms, format!("--{flag} is read{zone} as {local} ({}).", format_time(time_ms))))
}

/// Seconds, as from `date +%s`, or milliseconds. A shorter number is more likely a revision.
fn since_1970(text: &str) -> Option<Timestamp> {
    let text = text.trim_start_matches('@');
    match text.split('.').next()?.len() {
        10 => Timestamp::UNIX_EPOCH
            .checked_add(format!("{text}s").parse::<SignedDuration>().ok()?)
            .ok(),
        13 => Timestamp::from_millisecond(text.parse().ok()?).ok(),
        _ => None,
    }
}

/// Removes the weekday, the zone and Go's monotonic reading. Also returns the zone's possible offsets.
fn split_zone(text: &str) -> (String, Vec<Offset>) {
    let (mut rest, mut named, mut numeric) = (Vec::new(), Vec::new(), None);
    for word in text.split_whitespace() {
        let word = &*without_utc(word);
        // A zone may follow a clock without a space.
        let clock = if word.starts_with(['+', '-']) { Some(0) } else { word.find(':') };
        let zone = clock.and_then(|at| Some(at + word[at..].find(['+', '-', 'z'])?));
        let (word, zone) = word.split_at(zone.unwrap_or(word.len()));
        let is_named =
            |(_, names): &&(i32, &str)| names.split(' ').any(|it| it == word || it == zone);
        let offsets = Vec::from_iter(ZONES.iter().filter(is_named).map(|(offset, _)| *offset));
        let is_name = !offsets.is_empty() && zone.is_empty();
        named.extend(offsets);
        match ["%z", "%:::z"].into_iter().find_map(|form| strtime::parse(form, zone).ok()?.offset())
        {
            Some(offset) => numeric = Some(offset.seconds() / 60),
            None if !["", "z"].contains(&zone) => return (text.to_owned(), Vec::new()),
            None => {}
        }
        let word = word.trim_end_matches(',');
        if !is_name && !word.is_empty() && !word.starts_with("m=") && !WEEKDAYS.contains(&word) {
            rest.push(word.replace(',', "."));
        }
    }
    let minutes = numeric.map_or(named, |offset| vec![offset]);
    (
        rest.join(" "),
        minutes.into_iter().filter_map(|it| Offset::from_seconds(it * 60).ok()).collect(),
    )
}

/// Turns `utc+2` and `gmt-3:30` into offsets. As in speech, and unlike in `TZ`, `+` is east.
fn without_utc(word: &str) -> String {
    let offset = word.strip_prefix("utc").or(word.strip_prefix("gmt"));
    match offset.and_then(|it| it.split_at_checked(1)) {
        Some((sign @ ("+" | "-"), amount))
            if amount.split(':').next().is_some_and(|it| it.len() == 1) =>
        {
            format!("{sign}0{amount}")
        }
        Some((sign @ ("+" | "-"), amount)) => format!("{sign}{amount}"),
        _ => word.to_owned(),
    }
}

/// A date with a time, a date alone for its start, or a time of today. `now` is in the text's zone.
fn without_zone(text: &str, now: DateTime) -> Option<DateTime> {
    let midnight = format!("{text} 00:00");
    CLOCKS.into_iter().find_map(|clock| {
        let in_form =
            |text: &str, form: &str| DateTime::strptime(form.replace("CLOCK", clock), text).ok();
        let today = Time::strptime(clock, text).map(|it| now.date().to_datetime(it));
        let dated = FORMS.into_iter().find_map(|form| in_form(text, form));
        // The nearest, so that a time just ahead is refused, and not read as last year's.
        let in_year = |year| in_form(&format!("{year} {text}"), FORM_WITHOUT_YEAR);
        let years = [now.year() - 1, now.year()].into_iter().filter_map(in_year);
        let nearest = years.min_by_key(|time| time.duration_since(now).abs());
        dated.or_else(|| in_form(&midnight, FORMS[0])).or(today.ok()).or(nearest)
    })
}

/// The negative duration of `10m ago`, `1h30m ago` or `2 days ago`.
fn age(text: &str) -> Option<SignedDuration> {
    let span: Span = text.ends_with("ago").then(|| text.parse().ok())??;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(String, String), String> {
        let now = "2030-01-31T15:00:00+02:00[+02:00]".parse().unwrap();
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
            "Thu Jan 31 22:35:00 ACDT 2030",
            "Thu Jan 31 08:35:00 NST 2030",
            "Thu Jan 31 20:05:00 WITA 2030",
            "2030-01-31 14:05 UTC+2",
            "2030-01-31 08:35 GMT-3:30",
            "1896091500",
            "@1896091500.0",
            "1896091500000",
        ] {
            let (time, reading) = read(text).unwrap();
            assert_eq!(time, "2030-01-31T12:05:00.000Z", "{text}");
            assert!(reading.contains(&time), "{reading}");
        }
    }

    /// The host is at +02:00, where it is 15:00 on the 31st.
    #[test]
    fn time_of_day_gets_its_date_in_its_own_zone() {
        for (text, expected) in [
            ("01:30 +13:00", "2030-02-01T01:30:00.000+13:00"),
            ("00:30 -12:00", "2030-01-31T00:30:00.000-12:00"),
            ("14:00 UTC+2", "2030-01-31T14:00:00.000+02:00"),
        ] {
            assert!(read(text).unwrap().1.contains(expected), "{text}");
        }
    }

    #[test]
    fn other_times_are_echoed_with_the_assumed_zone() {
        for (text, expected) in [
            ("2030-01-31 14:05", "31T12:05:00.000"),
            ("2030-01-31T14:05:07.25", "31T12:05:07.250"),
            ("2030/01/31 14:05:07", "31T12:05:07.000"),
            ("Jan 30 14:30:47", "30T12:30:47.000"),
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
            assert!(reading.contains("+02:00") && reading.contains(&time), "{text}");
        }
    }

    #[test]
    fn only_times_without_a_definite_zone_need_tz() {
        for text in ["14:05", "2030-01-31", "Thu Jan 31 01:05:00 CST 2030"] {
            assert!(needs_host_zone(text), "{text}");
        }
        for text in ["10m ago", "1896091500", "2030-01-31T12:05:00Z", "14:05 +01:00", "14:05 CET"] {
            assert!(!needs_host_zone(text), "{text}");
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
        assert!(read("Thu Jan 31 01:05:00 PST 2030").unwrap_err().ends_with("-08:00 or +08:00"));
        assert!(read("Jan 31 15:01:00").unwrap_err().contains("in the future"));
        assert!(read("Dec  3 15:01:00").unwrap().0.starts_with("2029-12-03"));
        assert!(read("15:01").unwrap_err().contains("in the future"));
        assert!(read("1969-12-31").unwrap_err().ends_with("before 1970"));
    }
}
