//! Parses PostgreSQL's ISO output of dates and times.

use ottla_connect_api::calendar::{
    MICROS_PER_DAY as DAY_US, MICROS_PER_SECOND as SECOND_US, days_from_civil,
};
use ottla_connect_database::postgres::calendar::{parse_date, parse_timestamp, parse_zoned_time};

use crate::values::iso;
pub(super) use ottla_connect_api::calendar::{INFINITY, NEGATIVE_INFINITY as MINUS_INFINITY};
pub(super) use ottla_connect_database::postgres::calendar::parse_time as time;

/// The markers that Debezium inherits from the JDBC driver.
const INFINITY_DAYS: i64 = days_from_civil(-5_877_611, 6, 21);
const MINUS_INFINITY_DAYS: i64 = days_from_civil(-5_877_611, 6, 22);

/// Days since the Unix epoch.
pub(super) fn date(text: &str) -> Option<i64> {
    match text {
        "infinity" => Some(INFINITY_DAYS),
        "-infinity" => Some(MINUS_INFINITY_DAYS),
        _ => parse_date(text),
    }
}

/// A `timetz` in ISO 8601, with its own offset or in UTC.
pub(super) fn zoned_time(text: &str, is_utc: bool) -> Option<String> {
    let (local, offset) = parse_zoned_time(text)?;
    if offset == 0 {
        return Some(iso::time(local));
    } else if is_utc {
        return Some(iso::time((local - offset).rem_euclid(DAY_US)));
    }
    let (clock, zone) = text.split_at(text.find(['+', '-'])?);
    // PostgreSQL omits the minutes of a whole hour.
    Some(format!("{clock}{zone}{}", if zone.contains(':') { "" } else { ":00" }))
}

/// Microseconds since the Unix epoch, which the last years of PostgreSQL's range exceed.
pub(super) fn timestamp(text: &str) -> Option<i64> {
    match text {
        "infinity" => Some(INFINITY),
        "-infinity" => Some(MINUS_INFINITY),
        // Two finite times would be read as the markers of infinity.
        _ => parse_timestamp(text).filter(|time| ![INFINITY, i64::MAX].contains(time)),
    }
}

/// Years, months, days, hours, minutes and seconds.
pub(super) struct Interval([f64; 6]);

impl Interval {
    /// Parses the output of `IntervalStyle = iso_8601`, such as `P1Y-2DT3.5S`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('P')?;
        let (date, time) = text.split_once('T').unwrap_or((text, ""));
        let mut fields = [0.0; 6];
        for (text, units, first) in [(date, "YMD", 0), (time, "HMS", 3)] {
            for part in text.split_inclusive(|c: char| c.is_ascii_uppercase()) {
                let (number, unit) = part.split_at_checked(part.len() - 1)?;
                fields[first + units.find(unit)?] = number.parse().ok()?;
            }
        }
        Some(Self(fields))
    }

    /// As in Debezium, a year has 365.25 days. `None` if the result does not fit.
    pub(super) fn micros(&self) -> Option<i64> {
        const UNIT_SECONDS: [f64; 6] = [31_557_600.0, 2_629_800.0, 86_400.0, 3600.0, 60.0, 1.0];
        // Only the seconds have a fraction, and they are below 60.
        let micros = |(index, (count, unit)): (usize, (&f64, f64))| match index {
            5 => (count * 1e6).round() as i128,
            _ => *count as i128 * unit as i128 * i128::from(SECOND_US),
        };
        self.0.iter().zip(UNIT_SECONDS).enumerate().map(micros).sum::<i128>().try_into().ok()
    }

    pub(super) fn format(&self) -> String {
        let [years, months, days, hours, minutes, seconds] = self.0;
        format!("P{years}Y{months}M{days}DT{hours}H{minutes}M{seconds}S")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calendar_agrees_with_jiff() {
        let epoch = jiff::civil::date(1970, 1, 1);
        for days in (-719_000..2_900_000).step_by(367) {
            let expected = epoch.checked_add(jiff::Span::new().days(days)).unwrap().to_string();
            assert_eq!(iso::date(days), expected);
            assert_eq!(date(&expected), Some(days));
        }
    }

    #[test]
    fn handles_eras_offsets_and_extreme_years() {
        let iso = |text, digits| timestamp(text).map(|time| iso::timestamp(time, digits));
        assert_eq!(iso("0044-03-15 12:00:00+00 BC", 0).unwrap(), "-0043-03-15T12:00:00Z");
        assert_eq!(iso("1969-12-31 23:59:59.5-01:30", 3).unwrap(), "1970-01-01T01:29:59.500Z");
        assert_eq!(iso("20000-01-01 00:00:10", 6).unwrap(), "+20000-01-01T00:00:10.000000Z");
        assert_eq!(timestamp("294276-12-31 23:59:59"), None);
        assert_eq!(timestamp("294247-01-10 04:00:54.775807"), None);
        for (text, own, utc) in [
            ("01:00:00.25+02", "01:00:00.25+02:00", "23:00:00.25Z"),
            ("00:00:00-01:30:05", "00:00:00-01:30:05", "01:30:05Z"),
            ("24:00:00+00", "24:00:00Z", "24:00:00Z"),
        ] {
            assert_eq!([false, true].map(|is_utc| zoned_time(text, is_utc).unwrap()), [own, utc]);
        }
    }

    #[test]
    fn converts_intervals() {
        let interval = Interval::parse("P1Y2M3DT4H5M6.78S").unwrap();
        assert_eq!(interval.micros(), Some(37_091_106_780_000));
        let micros = |text| Interval::parse(text).unwrap().micros();
        assert_eq!(micros("PT1.000001S"), Some(1_000_001));
        assert_eq!(micros("P200000DT0.000001S"), Some(17_280_000_000_000_001));
        assert_eq!(micros("P178000000Y"), None);
        assert_eq!(interval.format(), "P1Y2M3DT4H5M6.78S");
        assert_eq!(Interval::parse("PT-1M").unwrap().format(), "P0Y0M0DT0H-1M0S");
    }
}
