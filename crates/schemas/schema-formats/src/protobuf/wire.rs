//! Protobuf's binary encoding, without a schema. Unlike prost's reader, it borrows from the payload and never recurses.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// The value of a field as it is encoded.
#[derive(Clone, Copy)]
pub(super) struct Raw<'a> {
    pub(super) wire_type: WireType,
    /// The bits of a number.
    pub(super) bits: u64,
    /// The content of a group, or of a value with a length.
    pub(super) bytes: &'a [u8],
}

/// Takes one field from `input`, and returns its number and value.
pub(super) fn read_field<'a>(input: &mut &'a [u8]) -> Result<(u32, Raw<'a>), &'static str> {
    let (number, wire_type) = read_tag(input)?;
    if wire_type != WireType::StartGroup {
        return Ok((number, read_value(input, wire_type)?));
    }
    let content = *input;
    let mut open_groups = 0_usize;
    loop {
        let bytes = &content[..content.len() - input.len()];
        match read_tag(input)? {
            (_, WireType::StartGroup) => open_groups += 1,
            (_, WireType::EndGroup) if open_groups > 0 => open_groups -= 1,
            (ended, WireType::EndGroup) if ended == number => {
                return Ok((number, Raw { wire_type, bits: 0, bytes }));
            }
            (_, other) => _ = read_value(input, other)?,
        }
    }
}

fn read_tag(input: &mut &[u8]) -> Result<(u32, WireType), &'static str> {
    decode_key(input).map_err(|_| "a field has no valid tag")
}

/// Takes a value that is not a group from `input`.
pub(super) fn read_value<'a>(
    input: &mut &'a [u8],
    wire_type: WireType,
) -> Result<Raw<'a>, &'static str> {
    let varint =
        |input: &mut &[u8]| decode_varint(input).map_err(|_| "a number is cut off or too long");
    let little_endian =
        |bytes: &[u8]| bytes.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
    let mut raw = Raw { wire_type, bits: 0, bytes: &[] };
    match wire_type {
        WireType::Varint => raw.bits = varint(input)?,
        WireType::ThirtyTwoBit => raw.bits = little_endian(take(input, 4)?),
        WireType::SixtyFourBit => raw.bits = little_endian(take(input, 8)?),
        WireType::LengthDelimited => {
            let length = varint(input)?;
            raw.bytes = take(input, length)?;
        }
        WireType::StartGroup | WireType::EndGroup => return Err("a group ends that has not begun"),
    }
    Ok(raw)
}

fn take<'a>(input: &mut &'a [u8], length: u64) -> Result<&'a [u8], &'static str> {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    input.split_off(..length).ok_or("the bytes end in the middle of a field")
}

/// Appends a field with a length.
pub(super) fn write_bytes(output: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    encode_key(number, WireType::LengthDelimited, output);
    encode_varint(bytes.len() as u64, output);
    output.extend_from_slice(bytes);
}
