//! Parses the sizes of Kubernetes, which stores 1.2Gi as 1288490188800m.

use crate::error::{Error, Result};

/// The bytes in a quantity, rounded up.
pub(crate) fn bytes(text: &str) -> Result<u128> {
    let parse = || {
        let digits = text.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let power = |units: [&str; 6]| (1..).zip(units).find(|it| it.1 == unit).map(|it| it.0);
        let binary = power(["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]);
        let exponent: i32 = match power(["k", "M", "G", "T", "P", "E"]) {
            Some(power) => 3 * power,
            None if unit == "m" => -3,
            None if unit.is_empty() || binary.is_some() => 0,
            None => unit.strip_prefix(['e', 'E'])?.parse().ok()?,
        };
        let exponent = exponent.checked_sub(fraction.len().try_into().ok()?)?;
        let number: u128 = format!("{whole}{fraction}").parse().ok()?;
        let number = number.checked_mul(1 << (10 * binary.unwrap_or(0)))?;
        let scale = 10_u128.checked_pow(exponent.unsigned_abs())?;
        if exponent < 0 { Some(number.div_ceil(scale)) } else { number.checked_mul(scale) }
    };
    parse().ok_or_else(|| Error::Size(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_size_is_read() {
        assert_eq!(
            ["1.2Gi", "1288490188800m", "1288490189"].map(|it| bytes(it).unwrap()),
            [1_288_490_189; 3]
        );
        assert_eq!(["2G", "2e9", "20E8", ".002T"].map(|it| bytes(it).unwrap()), [2_000_000_000; 4]);
        for text in ["", "Gi", "1GiB", "-1Gi", "1.2.3", "1e99"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }
}
