//! Protocol Buffers: proto2, proto3 and editions. protox parses the text, and prost-reflect links the files.
//!
//! | module | owns |
//! |---|---|
//! | `guard`, `link`, `built_in` | from text or descriptors to a compiled file, within limits |
//! | `edition`, `features` | what editions add, which those libraries lack |
//! | `print`, `names`, `options` | from a compiled file to canonical text |
//! | `compatibility` | whether one schema reads another's records |
//! | `layout`, `decode`, `encode`, `well_known`, `wire` | records |

mod built_in;
mod compatibility;
mod decode;
mod edition;
mod encode;
mod features;
mod guard;
mod layout;
mod link;
mod names;
mod options;
mod print;
#[cfg(test)]
mod tests;
mod well_known;
mod wire;

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::{FieldDescriptor, FileDescriptor, MessageDescriptor};

use self::features::Features;
use self::layout::Layout;
use self::link::{Source, Sources};
use self::print::{Order, print};
use crate::limits::SCHEMA_BYTES_MAX;
use crate::shape::Shape;
use crate::value::Value;
use crate::{Budget, Codec, Dependency, Incompatibility, ParseError, ValueError};

/// The file name of a registered schema, which has none of its own.
const DEFAULT_NAME: &str = "default";

/// A `.proto` file with all that it imports.
#[derive(Debug)]
pub struct Schema {
    file: FileDescriptor,
    features: Features,
    pub(crate) memory_bytes: usize,
}

/// One file of a schema, as it is registered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct File {
    /// The path by which it is imported.
    pub name: String,
    /// Its canonical text.
    pub text: String,
    /// The files that it imports, without the built-in ones.
    pub imports: Vec<String>,
}

impl Schema {
    /// Parses `.proto` text, or a `FileDescriptorProto` in base64. Dependencies may have either form too.
    ///
    /// # Errors
    /// It is invalid, beyond a limit, or imports a file that is neither a dependency nor built in.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<Schema, ParseError> {
        if text.trim().is_empty() {
            return Err(ParseError::Invalid(
                "the schema is empty: send the text of a .proto file".to_owned(),
            ));
        }
        let imported_bytes: usize = dependencies.iter().map(|it| it.text.len()).sum();
        check_size(imported_bytes + text.len())?;
        let mut sources: Sources<'_> =
            dependencies.iter().map(|it| (it.name, Source::of(it.text))).collect();
        let mut name = DEFAULT_NAME.to_owned();
        while sources.contains_key(name.as_str()) {
            name.push('_');
        }
        sources.insert(&name, Source::of(text));
        let schema = Schema::link(&name, &sources, dependencies)?;
        let canonical = schema.canonical();
        if canonical == text {
            return Ok(schema);
        }
        // The canonical text is what gets stored. It must parse, and give the same schema on every node.
        drop(schema);
        check_size(imported_bytes + canonical.len())?;
        sources.insert(&name, Source::Text(&canonical));
        Schema::link(&name, &sources, dependencies)
    }

    /// The file `root` of an encoded `FileDescriptorSet`, whose files may have any order.
    ///
    /// # Errors
    /// It is invalid, beyond a limit, or lacks a file that is not built in.
    pub fn from_descriptor_set(set: &[u8], root: &str) -> Result<Schema, ParseError> {
        check_size(set.len())?;
        Schema::link(root, &link::split(set)?, &[])
    }

    fn link(
        root: &str,
        sources: &Sources<'_>,
        references: &[Dependency<'_>],
    ) -> Result<Schema, ParseError> {
        // prost-reflect panics at some input that protoc never writes, such as a broken escape in a default.
        let linked = std::panic::catch_unwind(|| link::link(root, sources, references));
        let (file, features) =
            linked.map_err(|_| guard::no_descriptor("it cannot be compiled"))??;
        Ok(Schema { memory_bytes: memory_bytes(&file), file, features })
    }

    /// Its `.proto` text without comments, the same for text and descriptor.
    #[must_use]
    pub fn canonical(&self) -> String {
        self.print(&self.file, Order::Declared)
    }

    /// The canonical text with sorted imports, fields, enums, services and reserved numbers.
    #[must_use]
    pub fn normalized(&self) -> String {
        self.print(&self.file, Order::Sorted)
    }

    /// The normalized text with its options in the order of their names, as Confluent's registry returns it.
    #[must_use]
    pub fn normalized_with_options(&self) -> String {
        self.print(&self.file, Order::SortedWithOptions)
    }

    fn print(&self, file: &FileDescriptor, order: Order) -> String {
        print(file, self.features.edition(file), order)
    }

    /// Its `FileDescriptorProto` in base64.
    #[must_use]
    pub fn serialized(&self) -> String {
        STANDARD.encode(self.features.descriptor(&self.file))
    }

    /// An encoded `FileDescriptorSet` with this file and all that it imports.
    #[must_use]
    pub fn descriptor_set(&self) -> Vec<u8> {
        let mut set = Vec::new();
        for file in self.file.parent_pool().files() {
            wire::write_bytes(&mut set, 1, &self.features.descriptor(&file));
        }
        set
    }

    /// The name of its own file in [`Schema::descriptor_set`].
    #[must_use]
    pub fn file_name(&self) -> &str {
        self.file.name()
    }

    /// The files to register, each after its imports; its own is the last. Built-in imports are left out.
    #[must_use]
    pub fn files(&self) -> Vec<File> {
        let files = self.file.parent_pool().files();
        let own = files.filter(|file| *file == self.file || !built_in::has(file.name()));
        own.map(|file| {
            let imports = file.dependencies().map(|import| import.name().to_owned());
            File {
                name: file.name().to_owned(),
                text: self.print(&file, Order::Declared),
                imports: imports.filter(|name| !built_in::has(name)).collect(),
            }
        })
        .collect()
    }

    /// Why this schema cannot read what was written with `writer`; nothing if it can.
    #[must_use]
    pub fn reads(&self, writer: &Schema) -> Vec<Incompatibility> {
        compatibility::reads(self, writer)
    }

    /// The codec of the message at a path of indexes. The empty path is the first message.
    ///
    /// # Errors
    /// There is no such message.
    pub fn codec(&self, path: &[u32]) -> Result<Arc<dyn Codec>, ValueError> {
        let shown = &path[..path.len().min(guard::DEPTH_MAX)];
        let missing = || ValueError(format!("the schema has no message at the indexes {shown:?}"));
        let root = self.message(path).ok_or_else(missing)?;
        Ok(Arc::new(Layout::new(&root, &self.features, self.memory_bytes)))
    }

    /// The full name of the message at a path of indexes.
    #[must_use]
    pub fn message_name(&self, path: &[u32]) -> Option<String> {
        Some(self.message(path)?.full_name().to_owned())
    }

    /// The path of indexes to a message that this file declares.
    #[must_use]
    pub fn message_path(&self, full_name: &str) -> Option<Vec<u32>> {
        let message = self.file.parent_pool().get_message_by_name(full_name)?;
        // The descriptor's path alternates between the number of a list and an index in it.
        let indexes = message.path().iter().skip(1).step_by(2).map(|index| index.cast_unsigned());
        (message.parent_file() == self.file && !message.is_map_entry()).then(|| indexes.collect())
    }

    /// Whether the first message contains all others at the top of the file, so that it must be the message of the records.
    #[must_use]
    pub fn has_one_root(&self) -> bool {
        let mut open = Vec::from_iter(self.file.messages().take(1));
        let mut reached = HashSet::new();
        while let Some(message) = open.pop() {
            if reached.insert(message.full_name().to_owned()) {
                open.extend(message.fields().filter_map(|it| it.kind().as_message().cloned()));
            }
        }
        self.file.messages().all(|it| reached.contains(it.full_name()))
    }

    fn message(&self, path: &[u32]) -> Option<MessageDescriptor> {
        let (first, nested) = path.split_first().unwrap_or((&0, &[]));
        nested.iter().try_fold(self.file.messages().nth(*first as usize)?, |outer, index| {
            let is_declared = |message: &MessageDescriptor| !message.is_map_entry();
            // A serializer that works from the text does not count the entries of maps.
            let in_descriptor = outer.child_messages().nth(*index as usize).filter(is_declared);
            in_descriptor
                .or_else(|| outer.child_messages().filter(is_declared).nth(*index as usize))
        })
    }
}

/// Whether a text begins as a `.proto` file does.
pub(crate) fn begins_like_a_file(text: &str) -> bool {
    edition::begins_with(
        text,
        &["syntax", "edition", "package", "import", "option", "message", "enum"],
    )
}

/// About the memory of a file with its imports.
fn memory_bytes(file: &FileDescriptor) -> usize {
    /// For a message, a field or a symbol, besides the copies of its full name.
    const PART_BYTES: usize = 2 << 10;
    let pool = file.parent_pool();
    let scope = |name: &str, parts: usize| (1 + parts) * (PART_BYTES + 3 * name.len());
    let messages = pool.all_messages().map(|it| scope(it.full_name(), it.fields().len()));
    let enums = pool.all_enums().map(|it| scope(it.full_name(), it.values().len()));
    let services = pool.services().map(|it| scope(it.full_name(), it.methods().len()));
    let extensions = pool.all_extensions().map(|it| scope(it.full_name(), 0));
    let texts = pool.file_descriptor_protos().map(|it| 8 * it.encoded_len());
    messages.chain(enums).chain(services).chain(extensions).chain(texts).sum()
}

fn check_size(bytes: usize) -> Result<(), ParseError> {
    guard::limit(bytes, SCHEMA_BYTES_MAX, "bytes, with its imports")
}

/// The fields in the order of the text; prost-reflect lists them by number.
fn declared_fields(message: &MessageDescriptor) -> impl Iterator<Item = FieldDescriptor> {
    let declared = message.descriptor_proto().field.iter();
    declared.filter_map(|field| message.get_field(field.number().cast_unsigned()))
}

/// The index of the field's oneof, unless that only stands for proto3's `optional`.
fn oneof_of(field: &FieldDescriptor) -> Option<i32> {
    let declared = field.field_descriptor_proto();
    declared.oneof_index.filter(|_| !declared.proto3_optional())
}

impl Codec for Layout {
    fn shape(&self) -> &Shape {
        &self.shape
    }

    fn memory_bytes(&self) -> usize {
        self.file_bytes + self.shape.codec_bytes()
    }

    fn decode<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<Value<'a>, ValueError> {
        decode::decode(self, payload, budget).map_err(|misfit| self.error(misfit))
    }

    fn encode(&self, json: &serde_json::Value, budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        encode::message(self, &self.messages[0], json, 0, budget)
            .map_err(|misfit| self.error(misfit))
    }

    fn encode_text(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        self.encode(&encode::read_json(text, budget)?, budget)
    }
}
