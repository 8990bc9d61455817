//! Time zones, and PostgreSQL's ISO text for counts since the Unix epoch.

use jiff::{
    Timestamp,
    tz::{Offset, TimeZone},
};
use ottla_connect_api::calendar::civil_from_days;

pub(super) use ottla_connect_api::calendar::{
    INFINITY, MICROS_PER_DAY, MICROS_PER_SECOND, NEGATIVE_INFINITY,
};
pub(super) use ottla_connect_database::postgres::calendar::{
    parse_date, parse_time, parse_timestamp,
};

pub(super) fn check_zone(name: &str) -> Result<(), String> {
    TimeZone::get(name).map(drop).map_err(|_| "Expected a time zone such as Europe/Paris".into())
}

/// The zone of a name that passed [`check_zone`].
pub(super) fn zone(name: &str) -> TimeZone {
    TimeZone::get(name).unwrap_or(TimeZone::UTC)
}

/// The zone's offset from UTC at an instant, in microseconds.
pub(super) fn offset_at(zone: &TimeZone, micros: i64) -> i64 {
    let seconds = micros.div_euclid(MICROS_PER_SECOND);
    let offset = Timestamp::from_second(seconds).map_or(0, |at| zone.to_offset(at).seconds());
    i64::from(offset) * MICROS_PER_SECOND
}

/// The instant of a local time. If a clock change repeats or skips it, the earlier candidate.
pub(super) fn to_instant(zone: &TimeZone, local_micros: i64) -> i64 {
    let seconds = local_micros.div_euclid(MICROS_PER_SECOND);
    let instant = Timestamp::from_second(seconds)
        .and_then(|local| zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(local)).earlier());
    local_micros + instant.map_or(0, |at| (at.as_second() - seconds) * MICROS_PER_SECOND)
}

/// The earliest local time from an instant on. It is lower than the instant's own if the clocks
/// are about to go back.
pub(super) fn earliest_local(zone: &TimeZone, micros: i64) -> i64 {
    let local = |micros| micros + offset_at(zone, micros);
    let next = Timestamp::from_microsecond(micros).ok().and_then(|at| zone.following(at).next());
    local(micros).min(next.map_or(i64::MAX, |change| local(change.timestamp().as_microsecond())))
}

/// The date and its era's suffix.
fn civil(days: i64) -> (String, &'static str) {
    let (year, month, day) = civil_from_days(days);
    let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
    (format!("{year:04}-{month:02}-{day:02}"), era)
}

pub(super) fn format_date(days: i32) -> String {
    let (date, era) = civil(days.into());
    date + era
}

/// Formats a duration that is not negative as `HH:MM:SS.ffffff`.
pub(super) fn format_time(micros: i64) -> String {
    let (seconds, fraction) = (micros / MICROS_PER_SECOND, micros % MICROS_PER_SECOND);
    format!("{:02}:{:02}:{:02}.{fraction:06}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Like [`format_time`], with a sign if the duration is negative.
pub(super) fn format_duration(micros: i64) -> String {
    format!("{}{}", if micros < 0 { "-" } else { "" }, format_time(micros.saturating_abs()))
}

/// Formats a local time without an offset, as MySQL needs it. `None` outside the years 0 to 9999.
pub(super) fn format_local(micros: i64) -> Option<String> {
    let (year, month, day) = civil_from_days(micros.div_euclid(MICROS_PER_DAY));
    let time = format_time(micros.rem_euclid(MICROS_PER_DAY));
    (0..=9999).contains(&year).then(|| format!("{year:04}-{month:02}-{day:02} {time}"))
}

/// Formats an instant in ISO 8601, which has a year zero and signs other years beyond four digits.
pub(super) fn format_iso(micros: i64) -> String {
    let (year, month, day) = civil_from_days(micros.div_euclid(MICROS_PER_DAY));
    let time = format_time(micros.rem_euclid(MICROS_PER_DAY));
    let year =
        if (0..=9999).contains(&year) { format!("{year:04}") } else { format!("{year:+05}") };
    format!("{year}-{month:02}-{day:02}T{time}Z")
}

/// Formats an instant as local time with its offset. A `timestamp` column ignores the offset, so
/// the text suits both types.
pub(super) fn format_timestamp(micros: i64, zone: &TimeZone) -> String {
    let offset = offset_at(zone, micros);
    let local = micros + offset;
    let (date, era) = civil(local.div_euclid(MICROS_PER_DAY));
    let time = format_time(local.rem_euclid(MICROS_PER_DAY));
    if offset == 0 {
        return format!("{date} {time}+00{era}");
    }
    let sign = if offset < 0 { '-' } else { '+' };
    format!("{date} {time}{sign}{}{era}", format_time(offset.abs()).trim_end_matches(".000000"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_instants_are_parsed() {
        assert_eq!(parse_date("2024-02-29"), Some(19_782));
        assert_eq!(parse_date("0001-12-31 BC"), Some(-719_163));
        assert_eq!(parse_timestamp("1969-12-31 23:59:59.5"), Some(-500_000));
        assert_eq!(parse_timestamp("1970-01-01 05:30:00+05:30"), Some(0));
        assert_eq!(parse_timestamp("infinity"), None);
    }

    #[test]
    fn a_skipped_local_time_never_moves_forward() {
        let paris = zone("Europe/Paris");
        let instant = to_instant(&paris, parse_timestamp("2024-03-31 02:30:00").unwrap());
        assert_eq!(format_timestamp(instant, &paris), "2024-03-31 01:30:00.000000+01:00:00");
    }

    #[test]
    fn a_repeated_hour_is_not_past_until_its_second_time() {
        for (utc, local) in [("23:30", "27 01:30"), ("00:30", "27 02:00"), ("01:10", "27 02:10")] {
            let day = if utc == "23:30" { 26 } else { 27 };
            let instant = parse_timestamp(&format!("2024-10-{day} {utc}:00")).unwrap();
            let expected = parse_timestamp(&format!("2024-10-{local}:00"));
            assert_eq!(Some(earliest_local(&zone("Europe/Paris"), instant)), expected);
        }
    }

    proptest! {
        #[test]
        fn timestamps_round_trip(micros in any::<i64>(), shift in 1..16) {
            let micros = micros >> shift;
            let text = format_timestamp(micros, &zone("America/St_Johns"));
            prop_assert_eq!(parse_timestamp(&text), Some(micros));
        }

        #[test]
        fn no_text_panics(text in "[-+:. 0-9]{0,40}( BC)?") {
            let _ = (parse_date(&text), parse_time(&text), parse_timestamp(&text));
        }
    }
}
