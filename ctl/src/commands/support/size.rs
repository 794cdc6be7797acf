//! Sizes in flags and in output.

use instar_config::size;

use crate::failure::Failure;

/// The units of output, as powers of two.
const UNITS: [(&str, u32); 4] = [("B", 0), ("KiB", 10), ("MiB", 20), ("GiB", 30)];

/// For a flag whose invalid values exit with the code for bad arguments, unlike a `Kind::Size`.
pub fn parse_size(flag: &str, text: &str) -> Result<u64, Failure> {
    size::parse(text).map_err(|why| Failure::arguments(format!("invalid --{flag} {text:?}: {why}")))
}

/// A size in the largest of those units that it reaches, rounded down to a tenth.
pub fn size_text(bytes: u64) -> String {
    let (unit, power) =
        UNITS.into_iter().rfind(|(_, power)| bytes.max(1) >> power > 0).unwrap_or_default();
    let tenths = (u128::from(bytes) * 10) >> power;
    match tenths % 10 {
        0 => format!("{} {unit}", tenths / 10),
        digit => format!("{}.{digit} {unit}", tenths / 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_in_the_units_that_flags_take() {
        let texts = [0, 1023, 1536, (400 << 20) - 1, 400 << 20, 5 << 40].map(size_text);
        assert_eq!(texts, ["0 B", "1023 B", "1.5 KiB", "399.9 MiB", "400 MiB", "5120 GiB"]);
    }
}
