//! Decides which column each field of a shape goes to, and adds or widens columns where none fits. Never fails, and never
//! removes a column. The walk follows the table's columns, so their limits bound it for any shape.

mod matching;
mod names;
mod scalars;

use std::collections::BTreeMap;

use thetis_iceberg::{Field, Type};
use thetis_schema_formats::shape::{Field as Member, Shape, Type as Kind, TypeId};

use crate::columns::{Columns, Mapping};
use crate::envelope;
use crate::meaning::Meaning;
use crate::shred::Source;
use matching::{Likeness, Matcher, aliases, signature};
use names::Names;
pub(crate) use names::make_current;

/// Columns of a table, at all depths, beyond which a new struct, list or map is JSON text.
const NESTED_COLUMNS_MAX: usize = 1000;
/// Columns of a table beyond which a new field gets none.
const COLUMNS_MAX: usize = 2000;
/// Levels of structs, lists and maps.
const COLUMN_DEPTH_MAX: usize = 16;
/// Characters of a column's description. Each of the table's schemas repeats it.
const DOC_CHARS_MAX: usize = 200;

struct Binder<'a> {
    shape: &'a Shape,
    mapping: &'a mut Mapping,
    last_id: &'a mut i32,
    columns: usize,
    /// The types that enclose the current one.
    path: Vec<TypeId>,
    /// Whether a field has got no column.
    overflows: bool,
    is_copy: bool,
    /// Whether a column without a unit takes that of its field.
    adopts: bool,
    doubt: Option<String>,
}

/// The source of each column at the top level, after the changes that `shape` needs, and why one may be wrong.
pub(crate) fn bind(
    columns: &mut Columns,
    shape: &Shape,
    adopts: bool,
) -> (Vec<Source>, Option<String>) {
    let Columns { schema, last_id, mapping, is_copy } = columns;
    let fields = &mut schema.fields;
    let columns = fields.iter().map(count).sum();
    let mut binder = Binder {
        shape,
        mapping,
        last_id,
        columns,
        path: Vec::new(),
        overflows: false,
        is_copy: *is_copy,
        adopts,
        doubt: None,
    };
    // It stays the last column.
    let envelope = fields.pop_if(|it| it.id == envelope::ID && it.name == "_thetis");
    let mut sources = if let Kind::Struct(members) = &shape.types[shape.root] {
        binder.path.push(shape.root);
        binder.bind_members(fields, members, Source::Field)
    } else {
        let value = Member { name: "value".to_owned(), r#type: shape.root, ..Member::default() };
        binder.bind_members(fields, &[value], |_, source| *source)
    };
    if binder.overflows {
        match fields.iter().position(|it| Some(it.id) == binder.mapping.overflow) {
            Some(place) => sources[place] = Source::Json(shape.root),
            None => {
                let column = binder.column(&Names::of(fields).take("_overflow"), Type::String);
                binder.mapping.overflow = Some(column.id);
                fields.push(column);
                sources.push(Source::Json(shape.root));
            }
        }
    }
    fields.extend(envelope);
    sources.resize(fields.len(), Source::Absent);
    (sources, binder.doubt)
}

fn count(column: &Field) -> usize {
    1 + column.r#type.children().into_iter().map(count).sum::<usize>()
}

impl Binder<'_> {
    /// The sources of a struct's columns. `pick` wraps the source of a member, given its index.
    fn bind_members(
        &mut self,
        columns: &mut Vec<Field>,
        members: &[Member],
        pick: fn(usize, Box<Source>) -> Source,
    ) -> Vec<Source> {
        let parent = self.path.last().copied();
        let matcher = Matcher::new(self.shape, parent, self.mapping, columns, members);
        let owners = self.assign(&matcher, columns, members);
        let mut sources = Vec::new();
        let mut has_column = vec![false; members.len()];
        for (column, owner) in columns.iter_mut().zip(&owners) {
            sources.push(owner.map_or(Source::Absent, |index| {
                has_column[index] = true;
                if self.doubt.is_none() {
                    self.doubt = matcher.doubt(self.mapping, column, &members[index]);
                }
                pick(index, Box::new(self.bind_member(column, &members[index])))
            }));
        }
        // A field that has become a union goes on filling its older columns, so that queries keep working.
        for (place, index) in owners.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?))) {
            for older in (0..place).filter(|older| owners[*older].is_none()) {
                let likeness = matcher.likeness(self.mapping, &columns[older], &members[index]);
                if likeness.is_some_and(|it| it != Likeness::Foreign)
                    && let Some(branch) = self.bind_branch(&mut columns[older], &members[index])
                {
                    sources[older] = pick(index, Box::new(branch));
                }
            }
        }
        let mut names = Names::of(columns);
        for (place, index) in owners.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?))) {
            // A renamed field keeps its column, so its new name must lead to no other.
            if columns[place].name != members[index].name {
                names.vacate(&members[index].name, columns, self.mapping);
            }
        }
        for (index, member) in members.iter().enumerate() {
            if !has_column[index]
                && let Some(mut column) = self.add(&matcher, columns, &mut names, member)
            {
                self.note_reuse(&matcher, columns, &mut names, &mut column, members, member);
                sources.push(pick(index, Box::new(self.bind_member(&mut column, member))));
                columns.push(column);
            }
        }
        sources
    }

    /// If the field of the new `column` has the former name of another field, records that. The column of the other field
    /// takes that field's new name, so that a query for a field never finds the values of a different one.
    fn note_reuse(
        &mut self,
        matcher: &Matcher<'_>,
        siblings: &mut [Field],
        names: &mut Names,
        column: &mut Field,
        members: &[Member],
        member: &Member,
    ) {
        let mut renamed = members.iter().find(|it| aliases(it).any(|name| *name == member.name));
        for sibling in siblings {
            let Some(successor) = matcher.renamed_from(self.mapping, sibling, member) else {
                continue;
            };
            renamed = Some(successor);
            self.mapping.origins.entry(sibling.id).or_default().former.insert(member.name.clone());
            if sibling.name == member.name {
                let name = names.take(&successor.name);
                column.name = std::mem::replace(&mut sibling.name, name);
            }
        }
        if let Some(renamed) = renamed {
            let distinct = Some(signature(member)).filter(|it| *it != signature(renamed));
            self.mapping.origins.entry(column.id).or_default().reuses =
                Some(distinct.unwrap_or_default());
        }
    }

    /// For each column, the index of the member that it takes: a member goes to its oldest column that fits.
    fn assign(
        &self,
        matcher: &Matcher<'_>,
        columns: &[Field],
        members: &[Member],
    ) -> Vec<Option<usize>> {
        let mut owners = vec![None; columns.len()];
        let mut places = Vec::from_iter(0..columns.len());
        places.sort_by_key(|place| columns[*place].id);
        let mut free = BTreeMap::<&String, Vec<usize>>::new();
        for place in places {
            free.entry(matcher.candidate(&columns[place])).or_default().push(place);
        }
        let mut waiting = Vec::from_iter(members.iter().enumerate());
        for likeness in [Likeness::Former, Likeness::Name, Likeness::Renamed, Likeness::Foreign] {
            waiting.retain(|&(index, member)| {
                let Some(free) = free.get_mut(&member.name) else { return false };
                let found = free.iter().map(|place| &columns[*place]).position(|column| {
                    matcher.likeness(self.mapping, column, member) == Some(likeness)
                        && self.fits(column, member.r#type)
                });
                if let Some(found) = found {
                    owners[free.remove(found)] = Some(index);
                }
                found.is_none()
            });
        }
        owners
    }

    fn meaning(&self, id: TypeId) -> Option<Meaning> {
        Meaning::of(self.shape, id, self.is_copy)
    }

    fn unit(&self, column: &Field) -> Option<&String> {
        self.mapping.units.as_ref()?.get(&column.id)
    }

    /// Whether `column` is for the values of this meaning as they are written.
    fn takes_unconverted(&self, column: &Field, meaning: &Meaning, id: TypeId) -> bool {
        match self.unit(column) {
            Some(unit) => *unit == meaning.unit,
            // The digits of a decimal in JSON are decoded as text, which a column of doubles cannot take.
            None => {
                self.adopts && self.shape.types[id] != Kind::Double && self.fits_kind(column, id)
            }
        }
    }

    /// Whether `column` can take the values of a type, if need be with a wider type or more members.
    fn fits(&self, column: &Field, id: TypeId) -> bool {
        match self.meaning(id) {
            _ if self.mapping.json.contains(&column.id) => !column.required,
            Some(meaning) if self.takes_unconverted(column, &meaning, id) => {
                self.fits_kind(column, id)
            }
            _ if self.unit(column).is_some() => self.shape.types[id] == Kind::Null,
            Some(Meaning { conversion, .. }) => {
                let widened = conversion.and_then(|it| scalars::widened(&column.r#type, &it.to));
                !column.required && widened.is_some()
            }
            None => self.fits_kind(column, id),
        }
    }

    /// The same, whatever the values mean.
    fn fits_kind(&self, column: &Field, id: TypeId) -> bool {
        let kind = &self.shape.types[id];
        match (&column.r#type, kind) {
            _ if column.required => false,
            (_, Kind::Null) => true,
            (Type::List(column), Kind::List(element)) => self.fits(column, *element),
            // Iceberg allows no change to the type of a key.
            (Type::Map(keys, values), Kind::Map(key, value)) => {
                let widened = scalars::widened(&keys.r#type, &self.shape.types[*key]);
                widened.as_ref() == Some(&keys.r#type) && self.fits(values, *value)
            }
            (Type::Struct(columns), Kind::Struct(_) | Kind::Union(_)) => {
                self.mapping.unions.contains(&column.id) == matches!(kind, Kind::Union(_))
                    && !columns.iter().any(|it| it.required)
            }
            (other, _) => scalars::widened(other, kind).is_some(),
        }
    }

    fn bind_member(&mut self, column: &mut Field, member: &Member) -> Source {
        let origin = self.mapping.origins.entry(column.id).or_default();
        for name in [&member.name].into_iter().chain(aliases(member)) {
            if !origin.names.contains(name) {
                origin.names.push(name.clone());
            }
        }
        origin.former.extend(aliases(member).cloned());
        if let Some(number) = member.number {
            let parent = self.path.last().copied().unwrap_or_default();
            let is_reserved =
                |name: &&String| self.shape.reserved.contains(&(parent, (*name).clone()));
            origin.former.extend(origin.names.iter().filter(is_reserved).cloned());
            // Versions come in any order, so the latest number is unknown. One that has changed proves no rename.
            let known = origin.numbers.entry(self.shape.name.clone()).or_insert(number);
            *known = if *known == number { number } else { 0 };
        }
        self.bind_type(column, member.r#type)
    }

    /// The source of a column of `member` that exactly one branch of its union fits.
    fn bind_branch(&mut self, column: &mut Field, member: &Member) -> Option<Source> {
        let Kind::Union(branches) = &self.shape.types[member.r#type] else { return None };
        let fitting = branches.iter().enumerate().filter(|(_, it)| self.fits(column, it.r#type));
        let [(index, branch)] = Vec::from_iter(fitting.take(2))[..] else { return None };
        Some(Source::Branch(index, Box::new(self.bind_type(column, branch.r#type))))
    }

    /// The source of a column that fits.
    fn bind_type(&mut self, column: &mut Field, id: TypeId) -> Source {
        let meaning = self.meaning(id).filter(|_| !self.mapping.json.contains(&column.id));
        match meaning {
            Some(meaning) if self.takes_unconverted(column, &meaning, id) => {
                self.mapping.units.get_or_insert_default().insert(column.id, meaning.unit);
            }
            Some(Meaning { conversion: Some(conversion), .. }) => {
                if let Some(widened) = scalars::widened(&column.r#type, &conversion.to) {
                    column.r#type = widened;
                }
                return Source::Converted(conversion);
            }
            _ => {}
        }
        self.path.push(id);
        let source = match (&mut column.r#type, &self.shape.types[id]) {
            (_, Kind::Null) => Source::Absent,
            (_, Kind::Json) => Source::Scalar,
            _ if self.mapping.json.contains(&column.id) => Source::Json(id),
            (Type::List(column), Kind::List(element)) => {
                Source::Nested(vec![self.bind_type(column, *element)])
            }
            (Type::Map(_, column), Kind::Map(_, value)) => {
                Source::Nested(vec![Source::Scalar, self.bind_type(column, *value)])
            }
            (Type::Struct(columns), kind @ (Kind::Struct(members) | Kind::Union(members))) => {
                let is_union = matches!(kind, Kind::Union(_));
                let pick = if is_union { Source::Branch } else { Source::Field };
                let mut sources = self.bind_members(columns, members, pick);
                // Parquet has no empty groups.
                if columns.is_empty() {
                    columns.push(self.column("_empty", Type::Boolean));
                    sources.push(Source::Absent);
                }
                Source::Nested(sources)
            }
            (other, kind) => {
                if let Some(widened) = scalars::widened(other, kind) {
                    *other = widened;
                }
                Source::Scalar
            }
        };
        self.path.pop();
        source
    }

    /// A new column for `member`, if it needs one and there is room.
    fn add(
        &mut self,
        matcher: &Matcher<'_>,
        siblings: &mut [Field],
        names: &mut Names,
        member: &Member,
    ) -> Option<Field> {
        if self.shape.types[member.r#type] == Kind::Null {
            return None;
        }
        if self.columns >= COLUMNS_MAX {
            self.overflows = true;
            return None;
        }
        let mut column = self.create("", member.r#type);
        column.name = match matcher.has_column(member) {
            true => {
                names.take(&format!("{}_{}", member.name, names::suffix(self.mapping, &column)))
            }
            false => names.claim(&member.name, siblings, self.mapping),
        };
        let doc = member.doc.as_ref().filter(|it| !it.is_empty());
        column.doc = doc.map(|it| it.chars().take(DOC_CHARS_MAX).collect());
        Some(column)
    }

    /// A column that fits a type. Its structs have no members yet.
    fn create(&mut self, name: &str, id: TypeId) -> Field {
        let types = &self.shape.types;
        let meaning = self.meaning(id);
        let converted = meaning.as_ref().and_then(|it| it.conversion.as_ref());
        if let Some(r#type) = converted.and_then(|it| scalars::column_type(&it.to)) {
            return self.column(name, r#type);
        }
        let mut room = NESTED_COLUMNS_MAX.saturating_sub(self.columns);
        let may_nest = !self.is_too_deep(id) && self.has_room(id, &mut room);
        let mut column = self.column(name, Type::String);
        if let Some(meaning) = meaning {
            self.mapping.units.get_or_insert_default().insert(column.id, meaning.unit);
        }
        self.path.push(id);
        let r#type = match &types[id] {
            Kind::List(element) if may_nest => {
                Some(Type::List(Box::new(self.create("element", *element))))
            }
            Kind::Map(key, value) if may_nest => scalars::column_type(&types[*key]).map(|key| {
                let key = Field { required: true, ..self.column("key", key) };
                Type::Map(Box::new(key), Box::new(self.create("value", *value)))
            }),
            Kind::Struct(_) if may_nest => Some(Type::Struct(Vec::new())),
            Kind::Union(_) if may_nest => {
                self.mapping.unions.insert(column.id);
                Some(Type::Struct(Vec::new()))
            }
            other => scalars::column_type(other),
        };
        self.path.pop();
        match r#type {
            Some(r#type) => column.r#type = r#type,
            None => self.mapping.json.extend([column.id]),
        }
        column
    }

    fn column(&mut self, name: &str, r#type: Type) -> Field {
        *self.last_id = self.last_id.saturating_add(1);
        self.columns += 1;
        Field::optional(*self.last_id, name, r#type)
    }

    /// Whether a type lies at the limit of depth, or within itself. An optional type may be a copy under another id.
    fn is_too_deep(&self, id: TypeId) -> bool {
        let types = &self.shape.types;
        self.path.len() >= COLUMN_DEPTH_MAX
            || self.path.iter().any(|outer| *outer == id || types[*outer] == types[id])
    }

    /// Takes the columns of a type from `room`, and stops as soon as that runs out.
    fn has_room(&mut self, id: TypeId, room: &mut usize) -> bool {
        let Some(left) = room.checked_sub(1) else { return false };
        *room = left;
        if self.is_too_deep(id) {
            return true;
        }
        self.path.push(id);
        let has_room = match &self.shape.types[id] {
            Kind::List(element) => self.has_room(*element, room),
            Kind::Map(key, value) => self.has_room(*key, room) && self.has_room(*value, room),
            Kind::Struct(members) | Kind::Union(members) => {
                members.iter().all(|it| self.has_room(it.r#type, room))
            }
            _ => true,
        };
        self.path.pop();
        has_room
    }
}
