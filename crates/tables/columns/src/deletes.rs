//! Files of position deletes: each row names a data file and a row in it.

use parquet::data_type::{ByteArrayType, Int64Type};
use thetis_iceberg::{DELETE_PATH_ID, DELETE_POSITION_ID, Field, Type};
use thetis_schema_formats::value::Value;

use crate::input::{Reader, damaged};
use crate::output::Output;
use crate::{Error, File, Input};

/// A file that deletes these positions of these data files, which may come in any order.
///
/// # Errors
/// The encoder failed.
pub fn write_deletes<'a>(deletes: impl IntoIterator<Item = (&'a str, u64)>) -> Result<File, Error> {
    let mut deletes = Vec::from_iter(deletes);
    deletes.sort_unstable();
    deletes.dedup();
    let fields = [
        Field::required(DELETE_PATH_ID, "file_path", Type::String),
        Field::required(DELETE_POSITION_ID, "pos", Type::Long),
    ];
    // Whole paths as bounds let readers tell which data files are meant.
    let mut output = Output::new(&fields, usize::MAX)?;
    for (path, position) in deletes {
        output.leaves[0]
            .push(&Value::String(path.into()), 0)
            .and_then(|()| output.leaves[1].push(&Value::Long(position.try_into().ok()?), 0))
            .ok_or_else(|| Error::File(format!("{path} has no row {position}")))?;
        output.accept(1)?;
    }
    output.finish()
}

/// Calls `each` with the data file and the position of every delete.
///
/// # Errors
/// The file cannot be read, or has no position deletes.
pub fn read_deletes(input: impl Input, mut each: impl FnMut(&str, u64)) -> Result<(), Error> {
    let reader = Reader::open(&input)?;
    for group in reader.groups(|id| [DELETE_PATH_ID, DELETE_POSITION_ID].contains(&id)) {
        let group = group?;
        let mut paths = group.cursor::<ByteArrayType>(DELETE_PATH_ID)?;
        let mut positions = group.cursor::<Int64Type>(DELETE_POSITION_ID)?;
        for _ in 0..group.rows {
            let position = positions.required()?.try_into().map_err(|_| damaged())?;
            each(paths.required()?.as_utf8()?, position);
        }
    }
    Ok(())
}
