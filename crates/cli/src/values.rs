//! Connects flags to the parsers that settings have, so that a count or a path is written the same way everywhere.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command};
use serde::de::DeserializeOwned;
use thetis_node::config::value::Value as _;
use thetis_types::quantity;

/// `command`, with every path of it and of its subcommands read as a setting's is.
pub(crate) fn with_paths(command: Command) -> Command {
    let path = |text: OsString| text.to_str().map_or_else(|| Ok((&text).into()), PathBuf::parse);
    let read_path = |arg: Arg| match arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        true => arg.value_parser(OsStringValueParser::new().try_map(path)),
        false => arg,
    };
    command.mut_args(read_path).mut_subcommands(with_paths)
}

/// A count of at least 1.
pub(crate) fn positive<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    if quantity::count(text) == Ok(0_u64) {
        return Err("write 1 or more".to_owned());
    }
    quantity::count(text).map_err(|error| error.to_string())
}

/// A count that may have a minus sign.
pub(crate) fn signed(text: &str) -> Result<i64, quantity::QuantityError> {
    match quantity::bare(text).strip_prefix('-') {
        Some(count) => quantity::count(count).map(|count: i64| -count),
        None => quantity::count(text),
    }
}

/// The name of a topic, which may be Pulsar's full name of it.
pub(crate) fn topic(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("write the name of a topic".to_owned());
    }
    Ok(thetis_admin::api::topics::stored_name(text).to_owned())
}

/// The variant of one of the API's enumerations that a word names.
pub(crate) fn variant<T: DeserializeOwned>(word: &str) -> Result<T, serde_json::Error> {
    serde_json::from_value(word.trim().to_lowercase().into())
}

/// The same for a flag whose help lists the words.
pub(crate) fn one_of<T>(words: &[&'static str]) -> impl TypedValueParser<Value = T> + use<T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|word| variant(&word))
}
