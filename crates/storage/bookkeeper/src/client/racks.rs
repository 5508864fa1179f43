//! Reads which bookie is on which rack: from the file of the option `racks_file`, or else from where Apache Pulsar keeps it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use serde::Deserialize;

use super::Error;
use super::placement::Racks;

const FILE_BYTES_MAX: usize = 1 << 20;

pub(super) fn read_file(path: &Path) -> Result<Racks, Error> {
    let bad = |why| Error::Invalid(format!("racks_file {}: {why}", path.display()));
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text))
        .map_err(|error| bad(format!("{error}; name a text file in UTF-8")))?;
    if text.len() > FILE_BYTES_MAX {
        return Err(bad("it has more than 1 MiB; list only the bookies".into()));
    }
    parse(&text).map_err(bad)
}

fn parse(text: &str) -> Result<Racks, String> {
    let mut racks = BTreeMap::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let line = line.split('#').next().unwrap_or_default();
        match Vec::from_iter(line.split_whitespace())[..] {
            [] => {}
            [bookie, rack] => {
                if racks.insert(bookie.to_owned(), rack.to_owned()).is_some_and(|it| it != rack) {
                    return Err(format!("line {number} gives {bookie:?} a second rack; keep one"));
                }
            }
            _ => return Err(format!("line {number} is not of the form BOOKIE RACK")),
        }
    }
    Ok(Racks(racks))
}

/// What `pulsar-admin bookies set-bookie-rack` has stored: the bookies of each group. Anything else counts as no racks.
pub(super) fn of_pulsar(json: &[u8]) -> Racks {
    #[derive(Deserialize)]
    struct Placed {
        rack: Option<String>,
    }
    let groups: BTreeMap<String, BTreeMap<String, Placed>> =
        serde_json::from_slice(json).unwrap_or_default();
    let bookies = groups.into_values().flatten();
    Racks(bookies.filter_map(|(bookie, placed)| Some((bookie, placed.rack?))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sources_give_the_same() {
        let file = parse("\u{feff}# zones\r\none:3181\t/a\r\n\r\ntwo:3181 /b # new").unwrap();
        let json = r#"{"default":{"one:3181":{"rack":"/a","hostname":"one"}},"x":{"two:3181":{"rack":"/b"},"3":{}}}"#;
        assert_eq!((file.0.len(), &file), (2, &of_pulsar(json.as_bytes())));
    }

    #[test]
    fn a_bad_line_is_named() {
        assert!(parse("one a\ntwo").unwrap_err().contains("line 2"));
        assert!(parse("one a\none b").unwrap_err().contains("second rack"));
    }
}
