//! Numbers as text: exact decimals, and the floats that JSON has no number for.

/// The number `text` times 10 to the power of `scale`, if that is exactly an integer.
#[must_use]
pub fn unscaled(text: &str, scale: u8) -> Option<i128> {
    if let Ok(integer) = text.parse::<i128>() {
        return integer.checked_mul(10_i128.checked_pow(scale.into())?);
    }
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if !whole.ends_with(|it: char| it.is_ascii_digit()) {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let shift = exponent + i64::from(scale) - i64::try_from(fraction.len()).ok()?;
    shifted(digits, shift)
}

/// `digits` times ten to the power of `shift`, if that is a whole number and fits.
#[inline]
pub(crate) fn shifted(digits: i128, shift: i64) -> Option<i128> {
    let factor = 10_i128.checked_pow(shift.unsigned_abs().try_into().ok()?)?;
    if shift >= 0 {
        digits.checked_mul(factor)
    } else {
        (digits % factor == 0).then(|| digits / factor)
    }
}

/// The sign and digits of a big-endian number in two's complement. Takes quadratic time.
#[must_use]
pub fn digits(bytes: &[u8]) -> String {
    let is_negative = bytes.first().is_some_and(|first| first.cast_signed() < 0);
    let mut lowest_first = vec![0_u32];
    let mut multiply_and_add = |factor: u32, mut carry: u32| {
        for digit in &mut lowest_first {
            carry += *digit * factor;
            *digit = carry % 10;
            carry /= 10;
        }
        while carry > 0 {
            lowest_first.push(carry % 10);
            carry /= 10;
        }
    };
    for byte in bytes {
        multiply_and_add(1 << u8::BITS, u32::from(if is_negative { !byte } else { *byte }));
    }
    multiply_and_add(1, is_negative.into());
    let digits = lowest_first.iter().rev().filter_map(|digit| char::from_digit(*digit, 10));
    is_negative.then_some('-').into_iter().chain(digits).collect()
}

/// [`digits`] as a number with `scale` of them after the point.
#[must_use]
pub fn with_point(digits: &str, scale: i32) -> String {
    match u8::try_from(scale).map(usize::from) {
        Ok(0) => digits.to_owned(),
        Ok(scale) => {
            let (sign, digits) = digits.split_at(digits.starts_with('-').into());
            let (whole, fraction) = digits.split_at(digits.len().saturating_sub(scale));
            format!("{sign}{whole:0>1}.{fraction:0>scale$}")
        }
        Err(_) => format!("{digits}e{}", -i64::from(scale)),
    }
}

pub(crate) fn decimal_text(unscaled: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let sign = if unscaled < 0 { "-" } else { "" };
    let mut text = format!("{sign}{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    text
}

/// The name of a value that is not finite.
pub(crate) fn special_text(value: f64) -> &'static str {
    match value {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}

/// Whether it is a floating point value that JSON has no number for.
pub(crate) fn is_special(text: &str) -> bool {
    matches!(text, "NaN" | "Infinity" | "-Infinity")
}
