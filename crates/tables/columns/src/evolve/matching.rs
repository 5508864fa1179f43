//! Which columns of a struct were made for a field. The name decides. A field gets a column of another name only if its
//! schema declares a rename, and no other field or column has a claim.
//!
//! Protobuf's numbers alone prove nothing: Kafka Connect numbers fields by their places, so a new field can get the number of
//! one that was dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::{repeat, successors};

use thetis_iceberg::Field;
use thetis_schema_formats::limits::NAME_BYTES_MAX;
use thetis_schema_formats::shape::{Field as Member, Shape, Type as Kind, TypeId};

use crate::columns::{Mapping, Origin};
use crate::envelope;

/// Fields in a cycle of aliases up to which it is found.
const CYCLE_FIELDS_MAX: usize = 16;
/// Aliases of one field that count, and fields that count for one alias.
const ALIASES_MAX: usize = 16;

/// How closely a field is the one that a column was made for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Likeness {
    /// A schema from before a rename, whose name another field has taken since.
    Former,
    Name,
    Renamed,
    /// Another program has added the column under the field's name.
    Foreign,
}

/// For the fields of one struct.
pub(super) struct Matcher<'a> {
    shape: &'a Shape,
    parent: Option<TypeId>,
    /// The names of the fields that the columns were made for, and of the columns of other programs.
    of_columns: BTreeSet<String>,
    /// All names that the fields of the columns have had.
    known: BTreeSet<String>,
    /// [`Origin::reuses`], by the name of the field.
    reused: BTreeMap<String, String>,
    /// By column, the field with the best claim to it.
    successors: BTreeMap<i32, &'a Member>,
    /// By alias, the name of the field that has it.
    new_names: BTreeMap<&'a String, &'a String>,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(
        shape: &'a Shape,
        parent: Option<TypeId>,
        mapping: &Mapping,
        columns: &[Field],
        members: &'a [Member],
    ) -> Matcher<'a> {
        let name = |column: &Field| match mapping.origins.get(&column.id) {
            Some(origin) => origin.names.first().cloned(),
            None => is_foreign(mapping, column).then(|| column.name.clone()),
        };
        let origins = columns.iter().filter_map(|it| Some((it.id, mapping.origins.get(&it.id)?)));
        let reused = |(_, it): (i32, &Origin)| {
            it.reuses.clone().and_then(|signature| Some((it.names.first()?.clone(), signature)))
        };
        let mut matcher = Matcher {
            shape,
            parent,
            of_columns: columns.iter().filter_map(name).collect(),
            known: origins.clone().flat_map(|it| it.1.names.clone()).collect(),
            reused: origins.clone().filter_map(reused).collect(),
            successors: BTreeMap::new(),
            new_names: members.iter().flat_map(|it| aliases(it).zip(repeat(&it.name))).collect(),
        };
        let index = Index::of(members);
        matcher.successors =
            origins.filter_map(|(id, it)| Some((id, matcher.successor(it, &index)?))).collect();
        matcher
    }

    /// A renamed field has a better claim to its column than a field with its former name.
    fn successor(&self, origin: &Origin, index: &Index<'a>) -> Option<&'a Member> {
        let claims = Vec::from_iter(self.related(origin, index).filter(|it| {
            origin.names.contains(&it.name)
                || (!self.known.contains(&it.name)
                    && !self.has_column(it)
                    && self.shape.types[it.r#type] != Kind::Null)
        }));
        let aliases = BTreeSet::from_iter(claims.iter().flat_map(|it| aliases(it)));
        claims.into_iter().min_by_key(|it| {
            let is_former = origin.former.contains(&it.name) || aliases.contains(&it.name);
            let is_first = origin.names.first() == Some(&it.name);
            let yields = !is_first && (is_former || self.has_column(it));
            (is_former, yields, !origin.names.contains(&it.name))
        })
    }

    /// The field that has taken `column` with it when it gave up the name of `member`.
    pub(super) fn renamed_from(
        &self,
        mapping: &Mapping,
        column: &Field,
        member: &Member,
    ) -> Option<&'a Member> {
        let had_name = mapping.origins.get(&column.id)?.names.contains(&member.name);
        self.successors.get(&column.id).copied().filter(|it| had_name && it.name != member.name)
    }

    /// Whether a column of some type is there for the name of `member`.
    pub(super) fn has_column(&self, member: &Member) -> bool {
        self.of_columns.contains(&member.name)
    }

    /// The only name of a field that can have a [`Likeness`] to `column`.
    pub(super) fn candidate<'b>(&'b self, column: &'b Field) -> &'b String {
        self.successors.get(&column.id).map_or(&column.name, |it| &it.name)
    }

    pub(super) fn likeness(
        &self,
        mapping: &Mapping,
        column: &Field,
        member: &Member,
    ) -> Option<Likeness> {
        let Some(origin) = mapping.origins.get(&column.id) else {
            let is_named = column.name == member.name && is_foreign(mapping, column);
            return is_named.then_some(Likeness::Foreign);
        };
        if self.successors.get(&column.id)?.name != member.name {
            return None;
        }
        if let Some(new) = self.reused.get(&member.name)
            && origin.former.contains(&member.name)
            && origin.reuses.is_none()
        {
            return (*new != signature(member)).then_some(Likeness::Former);
        }
        if origin.names.first() == Some(&member.name) {
            return Some(Likeness::Name);
        }
        (!self.has_column(member)).then_some(Likeness::Renamed)
    }

    /// Why `column`, which takes `member`, may lack its older values or have those of another field. Nothing shows whether a
    /// schema without aliases is from before a rename or after it.
    pub(super) fn doubt(
        &self,
        mapping: &Mapping,
        column: &Field,
        member: &Member,
    ) -> Option<String> {
        let name = &member.name;
        let renames = successors(Some(name), |it| self.new_names.get(it).copied());
        let why = if renames.skip(1).take(CYCLE_FIELDS_MAX).any(|it| it == name) {
            "aliases swap its name with another field's, and its column may have the values of both"
        } else if self.reused.get(name).is_some_and(String::is_empty)
            && self.likeness(mapping, column, member) == Some(Likeness::Former)
        {
            "two fields have had this name, and the value is in the column of the earlier one"
        } else if member.aliases.len() > ALIASES_MAX {
            return Some(format!(
                "field {name}: only its first {ALIASES_MAX} aliases declare a rename; remove the others"
            ));
        } else {
            return None;
        };
        Some(format!("field {name}: {why}; give the field a name that no other has had"))
    }

    /// The fields that have a name of `origin`, or declare a rename from it, in their order. Avro does that with an alias.
    /// Protobuf keeps the number and reserves the old name; to drop a field, it would also reserve the number.
    fn related(&self, origin: &Origin, index: &Index<'a>) -> impl Iterator<Item = &'a Member> {
        let is_reserved = |name: &String| {
            self.parent.is_some_and(|it| self.shape.reserved.contains(&(it, name.clone())))
        };
        let may_rename = origin.names.iter().any(is_reserved);
        let number = origin.numbers.get(&self.shape.name).filter(|_| may_rename);
        let named = origin.names.iter().filter_map(|it| index.by_name.get(it));
        let places = named.chain(number.and_then(|it| index.by_number.get(it))).flatten();
        BTreeSet::from_iter(places).into_iter().map(|place| &index.members[*place])
    }
}

/// Finds the fields of a struct. It may have too many to compare each with each column.
#[derive(Default)]
struct Index<'a> {
    members: &'a [Member],
    /// Their places, by name and by alias.
    by_name: BTreeMap<&'a String, Vec<usize>>,
    by_number: BTreeMap<u32, Vec<usize>>,
}

impl<'a> Index<'a> {
    fn of(members: &'a [Member]) -> Index<'a> {
        let mut index = Index { members, ..Index::default() };
        for (place, member) in members.iter().enumerate() {
            index.by_name.entry(&member.name).or_default().push(place);
            for alias in aliases(member) {
                let places = index.by_name.entry(alias).or_default();
                places.extend((places.len() < ALIASES_MAX).then_some(place));
            }
            if let Some(number) = member.number {
                index.by_number.entry(number).or_default().push(place);
            }
        }
        index
    }
}

/// Those that count. Each is stored for up to hundreds of columns, and one that is too long for a name matches no field.
pub(super) fn aliases(member: &Member) -> impl Iterator<Item = &String> {
    member
        .aliases
        .iter()
        .take(ALIASES_MAX)
        .filter(|it| it.len() <= NAME_BYTES_MAX && **it != member.name)
}

/// What can tell two fields of one name apart.
pub(super) fn signature(member: &Member) -> String {
    let presence = if member.has_default { "default" } else { "required" };
    member.number.map_or_else(|| presence.to_owned(), |it| it.to_string())
}

fn is_foreign(mapping: &Mapping, column: &Field) -> bool {
    column.id != envelope::ID && Some(column.id) != mapping.overflow
}
