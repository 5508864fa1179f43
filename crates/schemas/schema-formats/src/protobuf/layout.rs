//! The messages that a record of one type can contain, prepared for decoding, and their [`Shape`].

use std::collections::{BTreeMap, HashMap};

use prost::encoding::WireType;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::features::{Encoding, Features};
use super::well_known::{self, WellKnown};
use super::{declared_fields, oneof_of};
use crate::ValueError;
use crate::shape::{self, Label, Shape, Type, TypeId};

/// The digits of the largest `uint64`.
const UINT64_DIGITS: u8 = 20;

/// The codec of one message.
pub(super) struct Layout {
    /// The root is the first.
    pub(super) messages: Vec<Message>,
    /// The symbols of each enum.
    pub(super) enums: Vec<BTreeMap<i32, String>>,
    pub(super) shape: Shape,
    /// The memory of the file, which its descriptors keep alive.
    pub(super) file_bytes: usize,
}

pub(super) struct Message {
    pub(super) descriptor: MessageDescriptor,
    /// In the order of the shape.
    pub(super) fields: Vec<Field>,
    /// The index in `fields` for each number.
    pub(super) indexes: BTreeMap<u32, usize>,
    r#type: TypeId,
}

pub(super) struct Field {
    pub(super) descriptor: FieldDescriptor,
    pub(super) kind: Kind,
    /// That of one value, unless it is packed.
    pub(super) wire_type: WireType,
    pub(super) is_packed: bool,
    pub(super) form: Form,
    /// The index of its message or enum in the layout.
    pub(super) target: usize,
    pub(super) well_known: Option<WellKnown>,
    /// The type of one value.
    pub(super) r#type: TypeId,
}

/// How often a field occurs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// If it is absent, it is zero or empty.
    Implicit,
    /// If it is absent, it is null.
    Optional,
    Required,
    /// It belongs to the oneof with this index.
    Oneof(i32),
    List,
    Map,
}

impl Form {
    fn of(field: &FieldDescriptor, encoding: Encoding) -> Form {
        if field.is_map() {
            Form::Map
        } else if field.is_list() {
            Form::List
        } else if encoding.is_required {
            Form::Required
        } else if let Some(index) = oneof_of(field) {
            Form::Oneof(index)
        } else if encoding.has_presence && !field.parent_message().is_map_entry() {
            Form::Optional
        } else {
            Form::Implicit
        }
    }
}

impl Layout {
    /// Walks the messages without recursion: a chain of them can be as long as the schema.
    pub(super) fn new(root: &MessageDescriptor, features: &Features, file_bytes: usize) -> Layout {
        let shape = Shape { name: root.full_name().to_owned(), ..Shape::default() };
        let layout = Layout { messages: Vec::new(), enums: Vec::new(), shape, file_bytes };
        let mut builder = Builder { layout, features, targets: HashMap::new() };
        builder.target(&Kind::Message(root.clone()));
        let mut next = 0;
        while next < builder.layout.messages.len() {
            builder.fill(next);
            next += 1;
        }
        builder.layout
    }

    pub(super) fn error(&self, misfit: Misfit) -> ValueError {
        let name = self.messages[0].descriptor.name();
        ValueError(format!("{name}{}: {}", misfit.path, misfit.reason))
    }
}

/// Why a value does not fit. It collects its path while it is returned.
pub(super) struct Misfit {
    path: String,
    reason: String,
}

impl Misfit {
    pub(super) fn within(mut self, field: &Field) -> Misfit {
        let brackets = if matches!(field.form, Form::List | Form::Map) { "[]" } else { "" };
        self.path = format!(".{}{brackets}{}", field.descriptor.name(), self.path);
        self
    }
}

impl<T: Into<String>> From<T> for Misfit {
    fn from(reason: T) -> Misfit {
        Misfit { path: String::new(), reason: reason.into() }
    }
}

struct Builder<'a> {
    layout: Layout,
    features: &'a Features,
    /// The index of each message and enum, by its full name.
    targets: HashMap<String, usize>,
}

impl Builder<'_> {
    fn add_type(&mut self, r#type: Type) -> TypeId {
        self.layout.shape.types.push(r#type);
        self.layout.shape.types.len() - 1
    }

    /// The index of a message or enum, which is added if it is new.
    fn target(&mut self, kind: &Kind) -> usize {
        let Layout { messages, enums, shape, .. } = &mut self.layout;
        match kind {
            Kind::Message(message) => {
                *self.targets.entry(message.full_name().to_owned()).or_insert_with(|| {
                    let r#type = shape.types.len();
                    shape.types.push(Type::Null);
                    messages.push(Message {
                        descriptor: message.clone(),
                        fields: Vec::new(),
                        indexes: BTreeMap::new(),
                        r#type,
                    });
                    messages.len() - 1
                })
            }
            Kind::Enum(r#enum) => {
                *self.targets.entry(r#enum.full_name().to_owned()).or_insert_with(|| {
                    // Backwards, so that the first of several aliases stays.
                    let values = r#enum.enum_descriptor_proto().value.iter().rev();
                    enums.push(
                        values.map(|value| (value.number(), value.name().to_owned())).collect(),
                    );
                    enums.len() - 1
                })
            }
            _ => 0,
        }
    }

    fn fill(&mut self, index: usize) {
        let descriptor = self.layout.messages[index].descriptor.clone();
        let mut fields: Vec<Field> =
            declared_fields(&descriptor).map(|field| self.field(field)).collect();
        if descriptor.is_map_entry() || well_known::is_decimal(&descriptor) {
            fields.sort_by_key(|field| field.descriptor.number());
        }
        let r#type = Type::Struct(fields.iter().map(|field| self.shape_field(field)).collect());
        let message = &mut self.layout.messages[index];
        let Shape { types, labels, reserved, .. } = &mut self.layout.shape;
        types[message.r#type] = r#type;
        if descriptor.package_name() == "google.type" {
            labels.insert(message.r#type, Label::named(descriptor.full_name()));
        }
        reserved.extend(descriptor.reserved_names().map(|name| (message.r#type, name.to_owned())));
        message.indexes = fields.iter().map(|field| field.descriptor.number()).zip(0..).collect();
        message.fields = fields;
    }

    fn field(&mut self, descriptor: FieldDescriptor) -> Field {
        let kind = descriptor.kind();
        let target = self.target(&kind);
        let well_known = WellKnown::of(&descriptor);
        let r#type = match (&kind, well_known) {
            (Kind::Message(message), Some(known)) => self.add_type(known.r#type(message)),
            (Kind::Message(_), None) => self.layout.messages[target].r#type,
            (scalar, _) => self.add_type(scalar_type(scalar)),
        };
        if !matches!(kind, Kind::Message(_)) || well_known.is_some() {
            self.layout.shape.labels.extend(well_known::label(&descriptor).map(|it| (r#type, it)));
        }
        let encoding = self.features.of(&descriptor);
        let wire_type = if encoding.is_delimited { WireType::StartGroup } else { kind.wire_type() };
        Field {
            form: Form::of(&descriptor, encoding),
            is_packed: encoding.is_packed,
            descriptor,
            kind,
            wire_type,
            target,
            well_known,
            r#type,
        }
    }

    fn shape_field(&mut self, field: &Field) -> shape::Field {
        let r#type = match (field.form, &field.kind) {
            (Form::List, _) => self.add_type(Type::List(field.r#type)),
            (Form::Map, Kind::Message(entry)) => {
                let key = self.field(entry.map_entry_key_field());
                let value = self.field(entry.map_entry_value_field());
                self.add_type(Type::Map(key.r#type, value.r#type))
            }
            _ => field.r#type,
        };
        let doc = well_known::meta(&field.descriptor, "doc");
        shape::Field {
            name: field.descriptor.name().to_owned(),
            number: Some(field.descriptor.number()),
            doc: doc.and_then(|doc| doc.as_str().map(str::to_owned)),
            r#type,
            ..shape::Field::default()
        }
    }
}

/// The type that holds every value of a kind.
pub(super) fn scalar_type(kind: &Kind) -> Type {
    match kind {
        Kind::Bool => Type::Boolean,
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Type::Int,
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32 => Type::Long,
        Kind::Uint64 | Kind::Fixed64 => Type::Decimal { precision: UINT64_DIGITS, scale: 0 },
        Kind::Float => Type::Float,
        Kind::Double => Type::Double,
        Kind::String | Kind::Enum(_) => Type::String,
        Kind::Bytes | Kind::Message(_) => Type::Bytes,
    }
}
