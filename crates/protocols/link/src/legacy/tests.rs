//! Offsets, timestamps, damage and limits. `links/old_formats.py` has all codecs, as another program writes them.

use std::io::Write as _;

use bytes::BufMut as _;
use thetis_records::kafka::Batches;

use super::*;

const GZIP: u8 = 1;
const APPEND_TIME: u8 = 8;

/// Of format 1 if it has a time.
fn message(offset: i64, attributes: u8, time: Option<i64>, value: &[u8]) -> Vec<u8> {
    let mut body = vec![time.is_some().into(), attributes];
    body.extend(time.iter().flat_map(|it| it.to_be_bytes()));
    body.put_i32(-1);
    body.put_i32(value.len().try_into().unwrap());
    body.put_slice(value);
    let mut crc = flate2::Crc::new();
    crc.update(&body);
    let length = i32::try_from(body.len() + 4).unwrap();
    [&offset.to_be_bytes()[..], &length.to_be_bytes(), &crc.sum().to_be_bytes(), &body].concat()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn wrapper(offset: i64, attributes: u8, time: Option<i64>, inner: &[i64]) -> Vec<u8> {
    let inner = inner.iter().flat_map(|it| message(*it, 0, time.and(Some(100 + it)), b"v"));
    message(offset, GZIP | attributes, time, &gzip(&Vec::from_iter(inner)))
}

/// The offset and the time of each record, and the error.
fn converted(bytes: &[u8]) -> (Vec<(i64, i64)>, String) {
    let mut records = Records { parts: vec![bytes.to_vec().into()], ..Records::default() };
    let error = convert(&mut records).err().map(|it| it.to_string());
    assert!(!is_in(&records));
    let batches = records.parts.into_iter().flat_map(Batches::new).flatten();
    let records =
        batches.inspect(|it| it.verify().unwrap()).flat_map(|it| it.records(usize::MAX).unwrap());
    (
        records.map(Result::unwrap).map(|it| (it.offset, it.timestamp)).collect(),
        error.unwrap_or_default(),
    )
}

#[test]
fn offsets_and_times_are_kept_wherever_the_response_is_cut() {
    let mut modern = BatchBuilder::new(Attributes::default());
    modern.push(7, None, None, &[]).unwrap();
    let frames = [
        (modern.build().unwrap().to_vec(), vec![(0, 7)]),
        (message(1, 0, None, b"v"), vec![(1, -1)]),
        (wrapper(9, 0, None, &[4, 9]), vec![(4, -1), (9, -1)]),
        (wrapper(17, 0, Some(0), &[2, 3, 7]), vec![(12, 102), (13, 103), (17, 107)]),
        (wrapper(19, APPEND_TIME, Some(50), &[0, 1]), vec![(18, 50), (19, 50)]),
        (wrapper(20, APPEND_TIME, Some(51), &[0]), vec![(20, 51)]),
        // A broker that compresses a topic itself may write absolute offsets.
        (wrapper(22, 0, Some(0), &[21, 22]), vec![(21, 121), (22, 122)]),
        (message(23, 0, Some(9), b""), vec![(23, 9)]),
        (message(1 << 40, 0, Some(8), b""), vec![(1 << 40, 8)]),
    ];
    let (mut bytes, mut expected) = (Vec::new(), Vec::new());
    for (frame, records) in frames {
        for byte in frame {
            assert_eq!(converted(&bytes), (expected.clone(), String::new()));
            bytes.push(byte);
        }
        expected.extend(records);
    }
    assert_eq!(converted(&bytes).0, expected);
}

#[test]
fn a_faulty_message_is_an_error_and_those_before_it_are_kept() {
    let mut flipped = message(6, 0, None, b"v");
    *flipped.last_mut().unwrap() ^= 1;
    let wrapping = |inner: &[u8]| message(6, GZIP, None, &gzip(inner));
    let bomb = gzip(&vec![0; 1 << 20]).repeat((NEW_EXPANDED_BYTES_MAX >> 20) + 1);
    for (faulty, cause) in [
        (flipped.clone(), "checksum"),
        (wrapping(&flipped), "checksum"),
        (wrapping(&flipped[..20]), "half a message"),
        (wrapping(b""), "no message"),
        (wrapping(&wrapper(6, 0, None, &[6])), "twice"),
        (message(5, 0, None, b""), "out of order"),
        (message(6, 7, None, b""), "codec 7"),
        (message(6, 3, None, b"no frame"), "lz4"),
        (message(6, GZIP, None, &bomb), "limit"),
        (vec![0; 30], "length"),
    ] {
        let (records, error) = converted(&[message(5, 0, None, b""), faulty].concat());
        assert!(records == [(5, -1)] && error.contains(cause), "{cause}: {error}");
    }
}
